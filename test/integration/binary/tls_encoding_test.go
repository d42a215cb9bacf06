package binary

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/internal/test/windows"
	"github.com/fencelock/fencelock/test/internal/program"
)

// The log of a running member, "config validate" and the next start all name the files that etcd cannot read. The commands
// that they print repair those files.
func TestPEMSavedByWindows(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("perl"); err != nil {
		skip.Test(t, "%v", err)
	}
	path := newCertificates(t, "client")
	args := program.MemberArgs(t.TempDir(), clustertest.FreeAddress(t), clustertest.FreeAddress(t))
	args = append(args, "--tls-dir", path(""))
	server := program.Start(t, args...)
	server.AwaitLine(t, "ready ")

	save := func(name, encoding string) string {
		saved := windows.Encodings(require.File(t, path(name)))[encoding]
		require.NoError(t, os.WriteFile(path(name), []byte(saved), 0o600))
		return path(name) + ": a byte order mark"
	}
	save("client.key", "UTF-16LE") // etcd does not read this one
	refusals := []string{
		save("127.0.0.1.pem", "UTF-8 with BOM"), save("127.0.0.1.key", "UTF-16LE"), save("ca.pem", "UTF-8 with BOM"),
		save("127.0.0.1-peer.pem", "UTF-16BE"), save("127.0.0.1-peer.key", "UTF-8 with BOM"), save("peer-ca.pem", "UTF-16LE"),
		save("jwt.key", "UTF-8 with BOM"),
	}

	cure := regexp.MustCompile(`perl [^']+'[^']+' '[^']+'`)
	var commands []string
	for len(commands) < len(refusals) {
		line, _ := server.AwaitLine(t, "")
		commands = cure.FindAllString(line, -1)
	}
	server.Stop(t, syscall.SIGTERM)

	validate := func(settings string) result {
		file := filepath.Join(t.TempDir(), "fencelock.yaml")
		require.NoError(t, os.WriteFile(file, []byte(settings), 0o600))
		return run(t, "config", "validate", file)
	}
	validate("tls-dir: "+path("")).want(t, 1, refusals...)
	validate("server: {client-cert: "+path("127.0.0.1.pem")+", client-key: "+path("127.0.0.1.key")+"}").want(t, 1, refusals[:2]...)
	run(t, args...).want(t, 1, refusals...).want(t, 1, commands...)

	require.NoError(t, exec.CommandContext(t.Context(), "sh", "-ec", strings.Join(commands, "\n")).Run())
	validate("tls-dir: "+path("")).want(t, 0)
	server = program.Start(t, args...)
	server.AwaitLine(t, "ready ")
	server.Stop(t, syscall.SIGTERM)
}
