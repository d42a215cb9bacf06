//go:build long

package binary

import (
	"encoding/json"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A hold lasts for its TTL, and not much longer, even if the member restarts twice.
func TestHoldsEndInSpiteOfRestarts(t *testing.T) {
	t.Parallel()
	const (
		ttl        = 11 * time.Second
		perRestart = 3 * time.Second // see "Running a cluster" in docs/reference/limits.md
		noticed    = time.Second     // etcd looks for expired leases twice a second
	)

	client := clustertest.FreeAddress(t)
	args := append(program.MemberArgs(t.TempDir()+"/data", client, clustertest.FreeAddress(t)), "--listen-http", "off")
	member := program.Start(t, args...)
	member.AwaitLine(t, "ready ")

	began := time.Now()
	run(t, "acquire", "release", "--ttl", ttl.String(), "--reason", "a test", "--endpoints", client).want(t, 0)
	latest := time.Now().Add(ttl + noticed)

	for range 2 {
		<-time.After(4500 * time.Millisecond) // a restart must not add this elapsed time back to the TTL
		stopped := time.Now()
		member.Stop(t, syscall.SIGTERM)
		member = program.Start(t, args...)
		member.AwaitLine(t, "ready ")
		latest = latest.Add(time.Since(stopped) + perRestart)
	}

	require.Eventually(t, program.Timeout, 200*time.Millisecond, "the lock is free", func() bool {
		asked := time.Now()
		free := run(t, "lock", "--try", "--endpoints", client, "release", "--", "true").code == 0
		switch {
		case free && time.Since(began) < ttl:
			t.Fatalf("the lock was free after %v, want at least %v", time.Since(began), ttl)
		case !free && asked.After(latest):
			t.Fatalf("the lock was still taken after %v, want at most %v", asked.Sub(began), latest.Sub(began))
		}
		return free
	})

	member.Stop(t, syscall.SIGTERM)
}

// A member needs credentials to join a cluster, but not to restart.
func TestRestartNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	j := newJoiner(t, clustertest.Start(t, 1).Endpoint(0))
	for _, args := range [][]string{nil, {"--user", "root"}, {"--cert", "gone.pem", "--key", "gone.key"}} {
		member := program.Start(t, append(j.args, args...)...)
		member.AwaitLine(t, "ready ")
		member.Stop(t, syscall.SIGTERM)
	}
}

// This follows "Adding TLS to a running cluster" in docs/operations/security.md, after trying a restart first.
func TestAddingTLS(t *testing.T) {
	t.Parallel()
	c := program.NewCluster(t)
	tls := []string{"--tls-dir", t.TempDir()}
	run(t, append([]string{"cert", "create", "--peers", "127.0.0.1:2380", "--client", "root"}, tls...)...).want(t, 0)

	var flags []string // for members and clients
	var members [3]*program.Process
	startAll := func() {
		for i := range members {
			members[i] = program.Start(t, slices.Concat(c.Args[i], flags)...)
		}
		for _, member := range members {
			member.AwaitLine(t, "ready ")
		}
	}
	client := func(args ...string) string {
		t.Helper()
		connect := []string{"--endpoints", c.EndpointList(), "--request-timeout", "30s"}
		return strings.TrimSpace(run(t, slices.Concat(connect, flags, args)...).want(t, 0).stdout)
	}
	nextToken := func(lock string) int64 {
		t.Helper()
		token, err := strconv.ParseInt(client("lock", "--try", lock, "--", "printenv", "FENCELOCK_TOKEN"), 10, 64)
		require.NoError(t, err)
		return token
	}

	startAll()
	client("lock", "a", "--", program.Path(), "kv", "put", "a", "state", "paid")
	client("acquire", "a", "--ttl", "1h", "--reason", "a test")

	members[0].Stop(t, syscall.SIGTERM)
	refusal, _ := program.Start(t, slices.Concat(c.Args[0], tls)...).AwaitLine(t, "fencelock: ")
	if !strings.Contains(refusal, "Adding TLS to a running cluster") {
		t.Errorf("got %q, want a refusal that names the guide", refusal)
	}
	members[0] = c.StartMember(t, 0)
	members[0].AwaitLine(t, "ready ")

	file := t.TempDir() + "/backup.db"
	client("snapshot", "save", file)
	before := nextToken("b") // the snapshot does not know this token
	for i, member := range members {
		member.Stop(t, syscall.SIGTERM)
		require.NoError(t, os.Rename(c.Dirs[i], c.Dirs[i]+".old"))
	}

	var restored struct{ Floor string }
	text := run(t, "snapshot", "restore", file, "--data-dir", c.Dirs[0], "-o", "json").want(t, 0).stdout
	require.NoError(t, json.Unmarshal([]byte(text), &restored))
	for _, dir := range c.Dirs[1:] {
		run(t, "snapshot", "restore", file, "--data-dir", dir, "--token-floor", restored.Floor).want(t, 0)
	}
	flags = tls
	startAll()

	if after := nextToken("a"); after <= before { // this also fails if the lock is still held
		t.Errorf("got the token %d after %d, want a higher one", after, before)
	}
	if got := client("lock", "a", "--", program.Path(), "kv", "get", "a", "state"); got != "paid" {
		t.Errorf("got the record %q, want paid", got)
	}
}

// A member whose data is damaged exits with the only code after which systemd does not restart it.
func TestDamageIsNotRestarted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir() + "/data"
	args := program.MemberArgs(dir, clustertest.FreeAddress(t), clustertest.FreeAddress(t))
	member := program.Start(t, args...)
	member.AwaitLine(t, "ready ")
	member.Stop(t, syscall.SIGTERM)

	require.NoError(t, os.Remove(dir+"/member/snap/db"))
	run(t, args...).want(t, 6, "damaged")

	unit := require.File(t, "../../../deploy/systemd/fencelock.service")
	for _, line := range []string{"RestartPreventExitStatus=6", "Restart=always", "StartLimitIntervalSec=0"} {
		if !strings.Contains(unit, "\n"+line+"\n") {
			t.Errorf("the unit lacks the line %q", line)
		}
	}
}
