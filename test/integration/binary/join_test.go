//go:build long

package binary

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// joiner holds the arguments of a joining member, with its own ports.
type joiner struct {
	dir, client, peer string
	args              []string
}

func newJoiner(t *testing.T, join string) joiner {
	t.Helper()
	j := joiner{dir: filepath.Join(t.TempDir(), "data"), client: clustertest.FreeAddress(t), peer: clustertest.FreeAddress(t)}
	j.args = []string{"server", "--join", join, "--data-dir", j.dir, "--listen-client", j.client, "--listen-peer", j.peer}
	return j
}

// readyWithin reports whether a process prints its ready line within d.
func readyWithin(t *testing.T, p *program.Process, d time.Duration) bool {
	t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()

	var before []string
	for {
		select {
		case line, ok := <-p.Lines:
			if !ok {
				t.Fatalf("ended by itself; standard error: %q", before)
			}
			if strings.HasPrefix(line, "ready ") {
				return true
			}
			before = append(before, line)
		case <-timer.C:
			return false
		}
	}
}

// killUntilReady starts a command and kills it with -9, later each time, until it becomes
// ready before the kill. Each start has to complete whichever step was interrupted.
func killUntilReady(t *testing.T, args []string) (p *program.Process, kills int) {
	t.Helper()
	for d := 100 * time.Millisecond; ; d += d / 2 {
		p := program.Start(t, args...)
		if readyWithin(t, p, d) {
			return p, kills
		}
		p.Stop(t, syscall.SIGKILL)
		kills++
	}
}

// countVoters returns the number of reachable voters, and the number of all members.
func countVoters(t *testing.T, endpoints string) (voters, all int) {
	t.Helper()
	var status struct {
		Members []struct {
			Role      string
			Reachable bool
		}
	}
	out := run(t, "status", "-o", "json", "--endpoints", endpoints).want(t, 0).stdout
	require.NoError(t, json.Unmarshal([]byte(out), &status))

	for _, m := range status.Members {
		if m.Role != "learner" && m.Reachable {
			voters++
		}
	}
	return voters, len(status.Members)
}

// startTraffic locks and unlocks repeatedly until stop is called. stop returns the number of
// rounds and the duration of the slowest.
func startTraffic(t *testing.T, c *client.Client) (stop func() (int, time.Duration)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	count, longest := 0, time.Duration(0)

	go func() {
		defer close(done)
		for ctx.Err() == nil {
			began := time.Now()
			err := c.Do(ctx, "traffic", func(ctx context.Context, l *client.Lock) error {
				_, err := l.KV().Put(ctx, "k", []byte("v"))
				return err
			})
			switch { // a stopping member cannot report the outcome of a write in flight
			case errors.Is(err, client.ErrUncertain):
				t.Logf("traffic: %v", err)
			case err != nil && ctx.Err() == nil:
				t.Errorf("traffic: %v", err)
			}
			count++
			longest = max(longest, time.Since(began))
		}
	}()

	return func() (int, time.Duration) {
		cancel()
		<-done
		return count, longest
	}
}

// The cluster grows from one member to five and back while locks are taken through all
// five addresses, including learners. Each new member is killed at every step of joining.
func TestGrowAndShrink(t *testing.T) {
	t.Parallel()
	first := clustertest.FreeAddress(t)
	leader := program.Start(t, program.MemberArgs(filepath.Join(t.TempDir(), "data"), first, clustertest.FreeAddress(t))...)
	leader.AwaitLine(t, "ready ")
	joiners := []joiner{newJoiner(t, first), newJoiner(t, first), newJoiner(t, first), newJoiner(t, first)}
	endpoints := []string{first}
	for _, j := range joiners {
		endpoints = append(endpoints, j.client)
	}

	c, err := client.New(client.Config{Endpoints: endpoints, TTL: 10 * time.Second, RequestTimeout: 20 * time.Second})
	require.NoError(t, err)
	defer c.Close()
	held, err := c.Lock(t.Context(), "kept")
	require.NoError(t, err)
	stop := startTraffic(t, c)

	kills := 0
	var servers []*program.Process
	for _, j := range joiners {
		p, n := killUntilReady(t, j.args)
		servers = append(servers, p)
		kills += n
	}
	if v, all := countVoters(t, first); v != 5 || all != 5 {
		t.Errorf("%d voters of %d members, want 5 of 5", v, all)
	}

	for _, j := range joiners {
		run(t, "member", "remove", j.peer, "--endpoints", strings.Join(endpoints, ",")).want(t, 0)
	}
	count, longest := stop()
	t.Logf("%d times locked, the longest took %v; %d kills", count, longest.Round(time.Millisecond), kills)
	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held all the while: %v", err)
	}

	run(t, "member", "remove", "default", "--endpoints", first).want(t, 1, "is the last member")
	for _, p := range servers {
		if code, rest := awaitExit(t, p); code != 6 || !strings.Contains(strings.Join(rest, "\n"), "removed from the cluster") {
			t.Errorf("a removed member ended with code %d and %q, want 6 and the reason", code, rest)
		}
	}

	leader.Stop(t, syscall.SIGTERM)
}

// One of three members loses its disk. Its old command fails and names the remedy,
// which works while a lock is held.
func TestReplaceMemberWithoutDisk(t *testing.T) {
	t.Parallel()
	peers := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	clients := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	dir := t.TempDir()
	args := func(i int) []string {
		return []string{"server", "--peers", strings.Join(peers, ","), "--name", peers[i],
			"--data-dir", filepath.Join(dir, peers[i]), "--listen-client", clients[i]}
	}
	var servers []*program.Process
	for i := range peers {
		servers = append(servers, program.Start(t, args(i)...))
	}
	for _, p := range servers {
		p.AwaitLine(t, "ready ")
	}

	c, err := client.New(client.Config{Endpoints: clients, TTL: 10 * time.Second, RequestTimeout: 20 * time.Second})
	require.NoError(t, err)
	defer c.Close()
	held, err := c.Lock(t.Context(), "kept")
	require.NoError(t, err)

	servers[2].Stop(t, syscall.SIGKILL)
	require.NoError(t, os.RemoveAll(filepath.Join(dir, peers[2])))
	run(t, args(2)...).want(t, 1, "member replace")

	alive := strings.Join(clients, ",")
	out := run(t, "member", "replace", peers[2], "-o", "json", "--endpoints", alive).want(t, 0).stdout
	var added struct{ Command string }
	require.NoError(t, json.Unmarshal([]byte(out), &added))
	command := append(strings.Fields(added.Command)[1:], "--data-dir", filepath.Join(dir, "new"))
	successor, kills := killUntilReady(t, command)
	t.Logf("ready after %d kills: %s", kills, added.Command)

	if v, all := countVoters(t, alive); v != 3 || all != 3 {
		t.Errorf("%d voters of %d members, want 3 of 3", v, all)
	}
	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held all the while: %v", err)
	}

	servers[0].Stop(t, syscall.SIGKILL) // now the quorum depends on the successor
	if _, err := c.Lock(t.Context(), "after"); err != nil {
		t.Errorf("a lock with one of the first members and the successor: %v", err)
	}

	for _, p := range []*program.Process{servers[1], successor} {
		p.Stop(t, syscall.SIGKILL)
	}
}

func TestJoinUsage(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	join := func(flags ...string) result {
		return run(t, append([]string{"server", "--join", "127.0.0.1:1", "--data-dir", dir}, flags...)...)
	}

	join("--peers", "127.0.0.1:2").want(t, 2, "--join and --peers are mutually exclusive")
	join("--token-floor", "7").want(t, 2, "--token-floor is for a new cluster")
	join("--user", "u").want(t, 2, "FENCELOCK_CLIENT_PASSWORD")
	join("--endpoints", "127.0.0.1:2").want(t, 2, "--endpoints is for commands")
	run(t, "server", "--user", "u", "--data-dir", dir).want(t, 2, "--user is for commands that connect to members")
}
