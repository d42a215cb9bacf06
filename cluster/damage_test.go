package cluster_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

const soundValue, damagedValue = "the holder's work", "the holder's Work" // they differ in one bit

// startWithValue starts three members that all have soundValue in their database files.
func startWithValue(t *testing.T) *clustertest.Cluster {
	t.Helper()
	c := clustertest.Start(t, 3)
	put(t, c.Client(t), "k", soundValue)
	for i, m := range c.Members {
		eventually(t, "the value is in the file of "+m.Name(), func() bool {
			data, _ := os.ReadFile(databasePath(c.Config(i)))
			return bytes.Contains(data, []byte(soundValue))
		})
	}
	return c
}

// damageValue changes soundValue in a member's database, behind etcd's back. A running member may be copying
// the page at that moment, so damageValue repeats the change until no sound copy is left.
func damageValue(t *testing.T, cfg cluster.Config) {
	t.Helper()
	file, err := os.OpenFile(databasePath(cfg), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for {
		data, err := os.ReadFile(file.Name())
		if err != nil {
			t.Fatal(err)
		}
		at := bytes.Index(data, []byte(soundValue))
		if at < 0 {
			return
		}
		if _, err := file.WriteAt([]byte(damagedValue), int64(at)); err != nil {
			t.Fatal(err)
		}
	}
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	require.Eventually(t, time.Minute, 10*time.Millisecond, what, done)
}

func syncedNote(m *cluster.Member) string { return filepath.Join(m.DataDir(), "member", "synced") }

// awaitNoted waits until a member has noted that its log is on disk up to a revision.
func awaitNoted(t *testing.T, m *cluster.Member, revision int64) {
	t.Helper()
	eventually(t, "the member has noted the write", func() bool {
		note, _ := os.ReadFile(syncedNote(m))
		return len(note) >= 16 && int64(binary.BigEndian.Uint64(note[8:])) >= revision
	})
}

func compactAll(t *testing.T, etcd *clientv3.Client) {
	t.Helper()
	resp, err := etcd.Put(t.Context(), "other", "")
	if err == nil {
		_, err = etcd.Compact(t.Context(), resp.Header.Revision, clientv3.WithCompactPhysical())
	}
	if err != nil {
		t.Fatal(err)
	}
}

func wantDamaged(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, cluster.ErrDamaged) || !strings.Contains(err.Error(), "member replace") {
		t.Fatalf("got %v, want ErrDamaged and the cure", err)
	}
}

func awaitDamaged(t *testing.T, m *cluster.Member) {
	t.Helper()
	select {
	case err := <-m.Err():
		wantDamaged(t, err)
	case <-time.After(time.Minute):
		t.Fatal("the damaged member is still running")
	}
}

// A member that restarts with other data than its peers does not serve it, even if the last write was a compaction.
func TestCorruptMember(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	compactAll(t, c.Client(t))
	i := (c.Leader(t.Context()) + 1) % 3
	c.Kill(i) // after a clean stop, the checksum would reveal the damage
	damageValue(t, c.Config(i))
	wantDamaged(t, mustFailStart(t, t.Context(), c.Config(i)))
}

// A damaged leader stops, and stays stopped. A sound member can restart next to it, and no alarm is raised.
func TestDamagedMemberStops(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	bad := c.Leader(t.Context())
	good := (bad + 1) % 3

	damageValue(t, c.Config(bad))
	c.Stop(good)
	c.Restart(good)

	etcd := c.MemberClient(t, good)
	compactAll(t, etcd)
	awaitDamaged(t, c.Members[bad])
	eventually(t, "the damaged member has stopped by itself", func() bool {
		conn, err := net.Dial("tcp", c.Config(bad).ListenClient[0])
		return err != nil || conn.Close() != nil
	})

	c.Stop(bad)
	c.Leader(t.Context())
	put(t, etcd, "k", "more work")

	c.Kill(good)
	cfg := c.Config(bad)
	c.Kill((bad + 2) % 3)
	wantDamaged(t, mustFailStart(t, t.Context(), cfg))
}

// If two members differ and the third is down, neither serves. When the third returns, it breaks the tie, and the alarm ends.
func TestDisputedData(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	good := c.Leader(t.Context())
	bad, absent := (good+1)%3, (good+2)%3
	c.Stop(absent)
	damageValue(t, c.Config(bad))

	etcd := c.MemberClient(t, good)
	compactAll(t, etcd)
	eventually(t, "writes are refused", func() bool {
		_, err := etcd.Delete(t.Context(), "nothing")
		return errors.Is(err, rpctypes.ErrCorrupt)
	})

	eventually(t, "the damaged member knows of the alarm", func() bool {
		_, err := c.MemberClient(t, bad).Get(t.Context(), "k") // a linearizable read, which may be refused
		return err == nil || errors.Is(err, rpctypes.ErrCorrupt)
	})

	_, err := snapshot.Save(t.Context(), c.MemberClient(t, bad), snapshot.SaveConfig{Path: filepath.Join(t.TempDir(), "backup.db")})
	wantError(t, "a snapshot", err, snapshot.ErrSource, "alarm CORRUPT")

	c.Restart(absent)
	awaitDamaged(t, c.Members[bad])
	eventually(t, "writes are accepted", func() bool {
		_, err := etcd.Put(t.Context(), "k", "more work")
		return err == nil
	})
}

// An alarm does not outlive the member that it names.
func TestAlarmOfRemovedMember(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	good := c.Leader(t.Context())
	bad := (good + 1) % 3
	etcd, id := c.MemberClient(t, good), c.Members[bad].ID()
	raise := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: id, Alarm: pb.AlarmType_CORRUPT}
	if _, err := pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(t.Context(), raise); err != nil {
		t.Fatal(err)
	}

	c.Stop(bad)
	operator := admin.New(admin.Config{Etcd: etcd})
	if _, err := operator.Remove(t.Context(), id); err != nil {
		t.Fatal(err)
	}

	eventually(t, "the alarm is gone", func() bool {
		_, err := operator.ClearAlarms(t.Context())
		return err == nil
	})
	put(t, etcd, "k", "v")
}

// A follower that has lost the end of its log does not vote, even if no other member is running to point out the loss.
func TestLostLogDoesNotVote(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	wantLostLogRefused(t, c, (c.Leader(t.Context())+1)%3)
}

// A member that was cut off for a while goes on noting what is in its log, so it still notices a loss.
func TestLostLogDoesNotVoteAfterAPartition(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	i := (c.Leader(t.Context()) + 1) % 3
	note := syncedNote(c.Members[i])

	// A member that cannot write its note keeps trying, so the partition interrupts one of its attempts.
	eventually(t, "a directory is in the place of the note", func() bool {
		return os.RemoveAll(note) == nil && os.Mkdir(note, 0o700) == nil
	})
	put(t, c.MemberClient(t, i), "k", soundValue)
	c.Isolate(i)

	// The member refuses a read only when it has had no leader for longer than such an attempt can take.
	read := &pb.RangeRequest{Key: []byte("k")}
	if _, err := pb.NewKVClient(newGRPCConn(t, c.Endpoint(i))).Range(t.Context(), read); err == nil {
		t.Fatal("a read from the member that is cut off: got no error, want one")
	}
	require.NoError(t, os.Remove(note))
	c.Heal(i)
	wantLostLogRefused(t, c, i)
}

// wantLostLogRefused kills all members, truncates the log of member i at soundValue, and checks that the member refuses to start.
func wantLostLogRefused(t *testing.T, c *clustertest.Cluster, i int) {
	t.Helper()
	cfg := c.Config(i)
	awaitNoted(t, c.Members[i], c.Members[i].Revision())
	for i := range c.Members {
		c.Kill(i)
	}

	logs, _ := filepath.Glob(filepath.Join(cfg.DataDir, "member", "wal", "*.wal"))
	data, err := os.ReadFile(logs[0])
	if err == nil {
		err = os.Truncate(logs[0], int64(bytes.Index(data, []byte(soundValue))))
	}
	if err != nil {
		t.Fatal(err)
	}

	wantDamaged(t, mustFailStart(t, t.Context(), cfg))
}

// If a power cut tears the last write on all members at once, the cluster recovers without an operator.
func TestTornTails(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	for i := range c.Members {
		c.Kill(i)
	}

	for i := range c.Members {
		logs, _ := filepath.Glob(filepath.Join(c.Config(i).DataDir, "member", "wal", "*.wal"))
		file, err := os.OpenFile(logs[0], os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		decoder, record := wal.NewDecoder(fileutil.NewFileReader(file)), &walpb.Record{}
		for decoder.Decode(record) == nil {
		}

		torn := binary.LittleEndian.AppendUint64(nil, 4096)
		_, err = file.WriteAt(append(torn, "\x08\x02\x10\x01\x1a\xf9\x1fthe beginning of an entry"...), decoder.LastOffset())
		if err := errors.Join(err, file.Close()); err != nil {
			t.Fatal(err)
		}
	}

	c.Restart()
	wantSoundValue(t, c.Client(t), 0)
}

func wantSoundValue(t *testing.T, etcd *clientv3.Client, revision int64) {
	t.Helper()
	resp, err := etcd.Get(t.Context(), "k")
	if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != soundValue || resp.Header.Revision < revision {
		t.Fatalf("got %v and %v, want %q at revision %d or later", resp, err, soundValue, revision)
	}
}

// If the log is locked, etcd calls log.Fatal, which would end the process. The test still
// needs a process of its own, because the files that etcd has opened stay open.
func TestFatalStart(t *testing.T) {
	const variable = "FENCELOCK_TEST_FATAL"
	if dir := os.Getenv(variable); dir != "" {
		cfg := cluster.Config{
			Name:         "m0",
			DataDir:      dir,
			ListenClient: []string{os.Getenv(variable + "_CLIENT")},
			ListenPeer:   []string{os.Getenv(variable + "_PEER")},
		}
		fmt.Printf("refused: %v\n", mustFailStart(t, t.Context(), cfg))
		os.Exit(0)
	}

	cfg := singleConfig(t)
	closeMember(t, startMember(t, cfg))
	lockLog(t, cfg)

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestFatalStart$")
	cmd.Env = append(os.Environ(), variable+"="+cfg.DataDir,
		variable+"_CLIENT="+cfg.ListenClient[0], variable+"_PEER="+cfg.ListenPeer[0])
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "failed to open WAL") {
		t.Errorf("got %v and %s, want an error of Start", err, out)
	}
}

// lockLog locks the write-ahead log like another etcd would.
func lockLog(t *testing.T, cfg cluster.Config) *os.File {
	t.Helper()
	logs, err := filepath.Glob(filepath.Join(cfg.DataDir, "member", "wal", "*.wal"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("no log: %v", err)
	}

	f, err := fileutil.TryLockFile(logs[0], os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return f.File
}

// That the members agreed on one compaction says nothing about the next.
func TestDamageAfterASoundComparison(t *testing.T) {
	t.Parallel()
	c := startWithValue(t)
	leader := c.Leader(t.Context())
	bad, etcd := (leader+1)%3, c.MemberClient(t, leader)

	// A sound comparison leaves no trace to wait for. If it comes late, the test passes as well.
	compactAll(t, etcd)
	wait.Sleep(t.Context(), 2*cluster.DefaultElection)

	damageValue(t, c.Config(bad))
	compactAll(t, etcd)
	awaitDamaged(t, c.Members[bad])
}
