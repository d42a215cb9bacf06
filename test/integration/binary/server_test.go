package binary

import (
	"encoding/json"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A single member logs its version, whether this is its first start, and that it is ready, and nothing else. It has
// exclusive use of its directory, and exits cleanly.
func TestServer(t *testing.T) {
	t.Parallel()
	dir, client, peer := t.TempDir()+"/data", clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	for i, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		server := program.Start(t, program.MemberArgs(dir, client, peer)...)
		line, before := server.AwaitLine(t, "ready ")
		if want := "ready name=default client=http://" + client; !strings.HasPrefix(line, want) {
			t.Errorf("ready line %q, want %q", line, want)
		}
		want := []string{"NEW, EMPTY cluster", "restarting"}[i]
		if len(before) != 2 || !strings.Contains(before[0], `"version"`) || !strings.Contains(before[1], want) {
			t.Errorf("before the ready line: %q, want one line with the version and one with %q", before, want)
		}
		run(t, "status", "--endpoints", client).want(t, 0)

		began := time.Now()
		second := run(t, program.MemberArgs(dir, clustertest.FreeAddress(t), clustertest.FreeAddress(t))...)
		second.want(t, 1, "fencelock: server: ", dir, "in use", "another directory")
		if took := time.Since(began); took > program.Timeout/2 {
			t.Errorf("a second start on the directory took %v", took)
		}
		run(t, program.MemberArgs(t.TempDir(), client, clustertest.FreeAddress(t))...).want(t, 1, "address already in use")

		if code, rest := server.Stop(t, signal); code != 0 || !slices.Equal(rest, []string{"stopped name=default"}) {
			t.Errorf("after %v: exit code %d and %q, want 0 and that it has stopped", signal, code, rest)
		}
	}
}

// The same list on every host forms one cluster. Members that share a host identify
// themselves by name or, if they have custom names, by address.
func TestServerPeers(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{false, true} {
		peers := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
		clients := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
		names := slices.Clone(peers)
		if own {
			names = []string{"red", "green", "blue"}
		}

		var servers []*program.Process
		for i := range peers {
			servers = append(servers, program.Start(t, "server", "--peers", strings.Join(peers, ","), "--name", names[i],
				"--listen-peer", peers[i], "--data-dir", filepath.Join(t.TempDir(), "data"), "--listen-client", clients[i]))
		}
		for i, server := range servers {
			line, _ := server.AwaitLine(t, "ready ")
			if want := "ready name=" + names[i] + " client=http://" + clients[i]; !strings.HasPrefix(line, want) {
				t.Errorf("ready line %q, want %q", line, want)
			}
		}

		out := run(t, "status", "--endpoints", strings.Join(clients, ",")).want(t, 0).stdout
		for _, name := range names {
			if !strings.Contains(out, name) {
				t.Errorf("status %q does not name %s", out, name)
			}
		}

		for _, server := range servers {
			if code, rest := server.Stop(t, syscall.SIGTERM); code != 0 {
				t.Errorf("exit code %d, want 0; standard error %q", code, rest)
			}
		}
	}
}

// A busy port is reported with its flag before the members agree, even if a member that is still waiting for its peers
// has that port. The corrected command works in the same directory.
func TestServerPeersShareAPort(t *testing.T) {
	t.Parallel()
	c := program.NewCluster(t)
	first := c.StartMember(t, 0)
	taken := c.Endpoints[0]
	require.Eventually(t, program.Timeout, 10*time.Millisecond, "the first member has its client port", func() bool {
		conn, err := net.Dial("tcp", taken)
		return err == nil && conn.Close() == nil
	})

	for _, flag := range []string{"--listen-client", "--listen-peer", "--listen-metrics"} {
		run(t, slices.Concat(c.Args[1], []string{flag, taken})...).want(t, 1, taken, "address already in use", flag)
	}

	second := c.StartMember(t, 1)
	run(t, slices.Concat(c.Args[2], []string{"--listen-http", taken})...).want(t, 1, taken, "address already in use", "--listen-http")
	for _, member := range []*program.Process{first, second, c.StartMember(t, 2)} {
		member.AwaitLine(t, "ready ")
	}

	join := program.MemberArgs(filepath.Join(t.TempDir(), "data"), taken, clustertest.FreeAddress(t))
	run(t, append(join, "--join", taken)...).want(t, 1, "address already in use", "--listen-client")
	if status := run(t, "status", "--endpoints", taken).want(t, 0).stdout; strings.Contains(status, "learner") {
		t.Errorf("got the status\n%s\nwant no learner", status)
	}
}

// A member whose peers never start can be stopped while it waits for them.
func TestServerStoppedBeforeReady(t *testing.T) {
	me := clustertest.FreeAddress(t)
	peers := []string{me, clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	server := program.Start(t, "server", "--peers", strings.Join(peers, ","), "--name", me,
		"--data-dir", filepath.Join(t.TempDir(), "data"), "--listen-client", clustertest.FreeAddress(t),
		"--log-level", "info", "--log-format", "json")

	line, _ := server.AwaitLine(t, "{")
	var entry map[string]any
	if err := json.Unmarshal([]byte(line), &entry); err != nil || entry["level"] == nil || entry["msg"] == nil {
		t.Errorf("log line %q is no JSON with level and msg: %v", line, err)
	}

	if code, rest := server.Stop(t, syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d, want 0; standard error %q", code, rest)
	}
}

// Any port beyond loopback keeps a new cluster without TLS from starting, including the HTTP API's, which opens last.
func TestServerFoundsNoOpenCluster(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	local := program.MemberArgs(dir, clustertest.FreeAddress(t), clustertest.FreeAddress(t))
	_, port, _ := net.SplitHostPort(clustertest.FreeAddress(t))
	open := append(slices.Clone(local), "--listen-http", "0.0.0.0:"+port)

	for range 2 {
		run(t, open...).want(t, 2, "0.0.0.0:"+port, "--tls-dir", "--insecure", "FENCELOCK_SERVER_INSECURE=true")
	}
	for _, args := range [][]string{append(slices.Clone(open), "--insecure"), open} { // the second start is a restart
		server := program.Start(t, args...)
		server.AwaitLine(t, "ready ")
		server.Stop(t, syscall.SIGTERM)
	}
}

// Listening beyond loopback without TLS causes one prominent warning.
func TestServerWarnsWithoutTLS(t *testing.T) {
	t.Parallel()
	_, port, _ := net.SplitHostPort(clustertest.FreeAddress(t))
	server := program.Start(t, "server", "--data-dir", filepath.Join(t.TempDir(), "data"), "--log-level", "warn", "--insecure",
		"--listen-client", "0.0.0.0:"+port, "--advertise-client", "127.0.0.1:"+port, "--listen-peer", clustertest.FreeAddress(t))
	_, before := server.AwaitLine(t, "ready ")
	if len(before) != 1 || !strings.Contains(before[0], "NO TLS") {
		t.Errorf("before the ready line: %q, want one warning", before)
	}
	server.Stop(t, syscall.SIGTERM)
}

// A signal ends a command that waits for a cluster.
func TestSignalEndsCommand(t *testing.T) {
	p := program.Start(t, "locks", "--endpoints", clustertest.FreeAddress(t), "--request-timeout", "1h")
	l, err := net.Listen("tcp", p.Cmd.Args[3])
	require.NoError(t, err)
	defer l.Close()

	conn, err := l.Accept() // a connection shows that the command is running
	require.NoError(t, err)
	defer conn.Close()

	code, rest := p.Stop(t, syscall.SIGINT)
	if code != 1 || !slices.ContainsFunc(rest, func(s string) bool { return strings.HasPrefix(s, "fencelock: interrupted: ") }) {
		t.Errorf("exit code %d and %q, want 1 and an interruption", code, rest)
	}
}
