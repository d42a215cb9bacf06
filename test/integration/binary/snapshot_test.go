package binary

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// Two of three hosts are lost permanently. The third member is killed. Recovery follows the operations guide: a
// snapshot of its directory, a restore on every host, the usual command.
func TestRestoreAfterTheLossOfAMajority(t *testing.T) {
	t.Parallel()
	peers := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	clients := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	endpoints := strings.Join(clients, ",")
	file := filepath.Join(t.TempDir(), "day.db")

	startAll := func(dirs []string) (servers []*program.Process) {
		for i := range peers {
			servers = append(servers, program.Start(t, "server", "--peers", strings.Join(peers, ","), "--name", peers[i],
				"--listen-peer", peers[i], "--data-dir", dirs[i], "--listen-client", clients[i]))
		}
		for _, server := range servers {
			server.AwaitLine(t, "ready ")
		}
		return servers
	}
	folders := func() []string {
		dir := t.TempDir()
		return []string{filepath.Join(dir, "0"), filepath.Join(dir, "1"), filepath.Join(dir, "2")}
	}

	oldDirs := folders()
	servers := startAll(oldDirs)
	survivor := oldDirs[0]
	old := strings.TrimSpace(run(t, "acquire", "a", "--ttl", "1h", "--reason", "test", "--endpoints", endpoints).want(t, 0).stdout)
	run(t, "kv", "put", "a", "balance", "78", "--sequencer", old, "--endpoints", endpoints).want(t, 0)
	run(t, "kv", "get", "a", "balance", "--peek", "--endpoints", clients[0]).want(t, 0) // the survivor has received the write
	run(t, "snapshot", "save", file, "--from-dir", survivor).want(t, 1, "in use")
	for _, server := range servers {
		server.Stop(t, syscall.SIGKILL)
	}

	run(t, "snapshot", "save", file, "--from-dir", survivor).want(t, 0, "any write after revision", "no checksum", "ends every lock")

	dirs := folders()
	var first struct{ Others string }
	text := run(t, "snapshot", "restore", file, "--data-dir", dirs[0], "-o", "json").want(t, 0).stdout
	require.NoError(t, json.Unmarshal([]byte(text), &first))
	for _, dir := range dirs[1:] {
		words := strings.Fields(strings.NewReplacer("DIR", dir, "FILE", file).Replace(first.Others))
		run(t, words[1:]...).want(t, 0)
	}

	servers = startAll(dirs)
	run(t, "check", old, "--endpoints", endpoints).want(t, 3)
	if got := run(t, "kv", "get", "a", "balance", "--peek", "--endpoints", endpoints).want(t, 0).stdout; got != "78" {
		t.Errorf("got the balance %q, want 78", got)
	}
	now := strings.TrimSpace(run(t, "lock", "a", "--endpoints", endpoints, "--", "sh", "-c", "echo $FENCELOCK_SEQUENCER").want(t, 0).stdout)
	if len(now) != len(old) || now <= old { // they compare as text: the lock is the same, and both tokens have 16 digits
		t.Errorf("got %q after %q, want a higher token", now, old)
	}

	for i, server := range servers {
		if code, rest := server.Stop(t, syscall.SIGTERM); code != 0 {
			t.Errorf("member %d: exit code %d, %q", i, code, rest)
		}
		if _, err := os.Stat(filepath.Join(dirs[i], "origin.db")); !os.IsNotExist(err) {
			t.Errorf("member %d: origin.db is left: %v", i, err)
		}
	}
}

// The last writes before a crash are only in the log. The command replays them, unless it is told not to.
func TestSurvivorRecoversItsLog(t *testing.T) {
	t.Parallel()
	c := program.NewCluster(t)
	startAll := func() (servers []*program.Process) {
		for i := range c.Args {
			servers = append(servers, c.StartMember(t, i))
		}
		for _, server := range servers {
			server.AwaitLine(t, "ready ")
		}
		return servers
	}
	killAll := func(servers []*program.Process) {
		for _, server := range servers {
			server.Stop(t, syscall.SIGKILL)
		}
	}

	// A crash loses the database's last batch of writes. The test makes sure of that by putting an earlier database back.
	killAll(startAll())
	database := filepath.Join(c.Dirs[0], "member", "snap", "db")
	earlier := require.File(t, database)

	servers := startAll()
	const value = "an acknowledged value"
	held := strings.TrimSpace(run(t, "acquire", "a", "--ttl", "1h", "--reason", "test", "--endpoints", c.Endpoints[0]).want(t, 0).stdout)
	run(t, "kv", "put", "a", "record", value, "--sequencer", held, "--endpoints", c.Endpoints[0]).want(t, 0)
	run(t, "kv", "get", "a", "record", "--peek", "--endpoints", c.Endpoints[0]).want(t, 0)
	killAll(servers)
	require.NoError(t, os.WriteFile(database, []byte(earlier), 0o600))

	save := []string{"snapshot", "save", "--from-dir", c.Dirs[0]}
	without := run(t, append(save, "-", "--no-replay")...).want(t, 0, "omits the end of this member's log")
	if strings.Contains(without.stdout, value) {
		t.Fatal("the snapshot without a replay has the write, want it to be only in the log")
	}

	streamed, saved := filepath.Join(t.TempDir(), "streamed.db"), filepath.Join(t.TempDir(), "saved.db")
	stream := run(t, append(save, "-")...).want(t, 0, "was replayed")
	require.NoError(t, os.WriteFile(streamed, []byte(stream.stdout), 0o600))
	notes := map[string]string{streamed: stream.stderr, saved: run(t, append(save, saved)...).want(t, 0, "was replayed").stderr}

	for file, note := range notes {
		if !strings.Contains(require.File(t, file), value) {
			t.Errorf("%s lacks the write", file)
		}
		var info struct{ Revision, Term, Index string }
		require.NoError(t, json.Unmarshal([]byte(run(t, "snapshot", "verify", file, "-o", "json").want(t, 0).stdout), &info))
		for _, want := range []string{fmt.Sprintf("term %s, index %s\n", info.Term, info.Index), "after revision " + info.Revision + " "} {
			if !strings.Contains(note, want) {
				t.Errorf("%s: got the notes %q, want %q", file, note, want)
			}
		}
	}
}

// Members restored with different floors do not form one cluster.
func TestRestoreWithTwoFloorsIsRefused(t *testing.T) {
	t.Parallel()
	single, client := filepath.Join(t.TempDir(), "data"), clustertest.FreeAddress(t)
	file := filepath.Join(t.TempDir(), "day.db")
	server := program.Start(t, program.MemberArgs(single, client, clustertest.FreeAddress(t))...)
	server.AwaitLine(t, "ready ")
	run(t, "snapshot", "save", file, "--endpoints", client).want(t, 0)
	server.Stop(t, syscall.SIGTERM)

	peers, dir := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t)}, t.TempDir()
	var servers []*program.Process
	for i, floor := range []string{"4000000000000000", "4100000000000000"} {
		folder := filepath.Join(dir, floor)
		run(t, "snapshot", "restore", file, "--data-dir", folder, "--token-floor", floor).want(t, 0)
		servers = append(servers, program.Start(t, "server", "--peers", strings.Join(peers, ","), "--name", peers[i],
			"--listen-peer", peers[i], "--data-dir", folder, "--listen-client", clustertest.FreeAddress(t)))
	}

	for i, server := range servers {
		var lines []string
		for line := range server.Lines {
			lines = append(lines, line)
		}
		if err := server.Cmd.Wait(); err == nil || !strings.Contains(strings.Join(lines, "\n"), "floor") {
			t.Errorf("member %d: got %v and %q, want an error about the floor", i, err, lines)
		}
	}
}
