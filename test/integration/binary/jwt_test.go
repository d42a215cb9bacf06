//go:build long

package binary

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// The CA and a JWT are all that a workload or an administrator needs.
func TestLoginByJWT(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	client := clustertest.FreeAddress(t)
	ca := newCertificates(t, "root", "alice")
	platform, err := issuer.Start(dir)
	require.NoError(t, err)
	t.Cleanup(platform.Close)

	flags := []string{"--tls-dir", ca(""), "--jwt-issuers", platform.Setting()}
	args := program.MemberArgs(t.TempDir(), client, clustertest.FreeAddress(t))
	server := program.Start(t, append(args, flags...)...)
	server.AwaitLine(t, "ready ")
	for _, command := range []string{
		"auth user add root --no-password",
		"auth grant k8s/billing/api --prefix billing/ --no-password",
		"auth grant k8s/ops/backup --admin --no-password",
		"auth enable",
	} {
		run(t, append(strings.Fields(command), "--endpoints", client, "--tls-dir", ca(""), "--user", "root")...).want(t, 0)
	}

	as := func(account string, args ...string) result {
		t.Helper()
		file := filepath.Join(dir, "token")
		require.NoError(t, issuer.WriteFile(file, platform.JWT("system:serviceaccount:"+account, time.Hour)))
		return run(t, append([]string{"--endpoints", client, "--cacert", ca("ca.pem"), "--jwt-file", file}, args...)...)
	}

	as("billing:api", "lock", "billing/1", "--", program.Path(), "kv", "put", "billing/1", "a", "1").want(t, 0)
	as("billing:api", "locks", "orders/").want(t, 1, `permission denied: the user "k8s/billing/api" is`)
	if got := as("billing:api", "history").want(t, 0).stdout; !strings.Contains(got, "under billing/") {
		t.Errorf("got %q, want the history of the user's own prefix", got)
	}
	as("billing:web", "locks", "billing/").want(t, 1, `there is no user "k8s/billing/web"`)
	as("ops:backup", "status").want(t, 0)
	as("ops:backup", "snapshot", "save", filepath.Join(dir, "backup")).want(t, 0)

	// "auth apply" must delete the caller's own user last. Here only the JWT or the certificate says who the caller is.
	users := func(list string) string {
		file := filepath.Join(dir, "users.yaml")
		require.NoError(t, os.WriteFile(file, []byte("users: ["+list+"]"), 0o600))
		return file
	}
	as("ops:backup", "auth", "apply", users("{name: alice, admin: true}, {name: zoe, admin: true}")).want(t, 0)
	run(t, "auth", "apply", users(""), "--endpoints", client,
		"--cacert", ca("ca.pem"), "--cert", ca("alice.pem"), "--key", ca("alice.key")).want(t, 0)
	as("ops:backup", "auth", "apply", users("{name: k8s/ops/backup, admin: true}, {name: zoe, admin: true}")).want(t, 0)
	as("ops:backup", "auth", "apply", users("")).want(t, 0)

	server.Stop(t, syscall.SIGTERM)
}
