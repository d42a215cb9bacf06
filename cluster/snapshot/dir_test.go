//go:build long

package snapshot_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// fingerprints returns the time and the checksum of everything in a directory.
func fingerprints(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		require.NoError(t, err)
		content, _ := os.ReadFile(path) // a directory has none
		all[path] = fmt.Sprint(info.ModTime(), crc32.ChecksumIEEE(content))
		return nil
	}))
	return all
}

// The survivor believes that the first holder still has the lock, and has never heard of the second one's token.
func TestSurvivorThatWasCutOff(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	old := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) { cfg.TokenFloor = 0 }})
	leader := old.Leader(ctx)
	survivor := (leader + 1) % 3
	locks := locktest.NewClient(t, client.Config{Endpoints: []string{old.Endpoint(leader)}})

	first := locktest.MustLock(t, locks, "acct")
	kept := require.Must(first.KV().Put(ctx, "balance", []byte("78")))(t)
	old.WaitHealthy()
	old.Isolate(survivor)
	locktest.MustUnlock(t, first)
	second := locktest.MustLock(t, locks, "acct")
	require.Must(second.KV().Put(ctx, "balance", []byte("99")))(t)
	require.NoError(t, locks.Close())
	for i := range old.Members {
		old.Kill(i)
	}

	from, file := old.Config(survivor).DataDir, filepath.Join(t.TempDir(), "survivor.db")
	before := fingerprints(t, from)
	dir := require.Must(snapshot.OpenDir(from))(t)
	info := require.Must(dir.Save(ctx, snapshot.SaveConfig{Path: file}))(t)
	if _, err := dir.Save(ctx, snapshot.SaveConfig{Path: filepath.Join(from, "inside.db")}); err == nil {
		t.Error("saved a file inside the directory, want a refusal")
	}
	dir.Close()
	if after := fingerprints(t, from); !maps.Equal(before, after) {
		t.Errorf("the directory has changed from %v to %v", before, after)
	}
	if dir.Revision != info.Revision || info.Revision < kept || info.Revision >= int64(second.Token()) || info.Locks != 1 {
		t.Fatalf("got revision %d and %+v, want a lock, and a revision from %d to below %d", dir.Revision, info, kept, second.Token())
	}

	configs := clustertest.Configs(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) { cfg.TokenFloor = 0 }})
	var floor int64 // the first restore chooses it
	for _, cfg := range configs {
		floor = require.Must(snapshot.Restore(ctx, snapshot.RestoreConfig{Snapshot: file, DataDir: cfg.DataDir, Floor: floor}))(t).Floor
	}
	locks = locktest.NewClient(t, client.Config{Endpoints: startAll(t, configs...)})

	for _, former := range []*client.Lock{first, second} {
		_, err := require.Must(locks.KV(former.Sequencer()))(t).Put(ctx, "balance", nil)
		locktest.WantError(t, "a former holder's write", err, fencing.ErrStale)
	}
	third := require.Must(locks.TryLock(ctx, "acct"))(t)
	if record := require.Must(third.KV().Get(ctx, "balance"))(t); string(record.Value) != "78" || third.Token() <= second.Token() {
		t.Errorf("got %q with token %d, want 78 and a token above %d", record.Value, third.Token(), second.Token())
	}
}

// A crash loses the database's last batch of writes. The test makes sure of that by putting an earlier database back.
// The member's own database shows what the replay must arrive at.
func TestSurvivorWhoseDatabaseLagsItsLog(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := clustertest.Start(t, 1)
	from := c.Config(0).DataDir
	path := filepath.Join(from, "member", "snap", "db")
	etcd := c.Client(t)
	revoked := require.Must(etcd.Grant(ctx, 600))(t).ID
	kept := put(t, etcd, "leased", "gone", clientv3.WithLease(revoked))
	c.Kill(0)
	earlier := require.File(t, path)

	c.Restart()
	etcd = c.Client(t)
	put(t, etcd, "k", "missing", clientv3.WithLease(require.Must(etcd.Grant(ctx, 600))(t).ID))
	require.Must(etcd.Revoke(ctx, revoked))(t)
	require.Must(etcd.Compact(ctx, put(t, etcd, "k2", "missing"), clientv3.WithCompactPhysical()))(t)
	require.Must(etcd.Txn(ctx).If(clientv3.Compare(clientv3.Value("k"), "=", "other")).Then(clientv3.OpPut("refused", "")).Commit())(t)
	if _, err := etcd.Txn(ctx).Then(clientv3.OpPut("refused", ""), clientv3.OpGet("k", clientv3.WithRev(kept))).Commit(); err == nil {
		t.Fatal("read a compacted revision, want a refusal")
	}
	require.Must(etcd.UserAdd(ctx, "alice", "secret"))(t)
	require.Must(etcd.Delete(ctx, "k2"))(t)
	require.Must(etcd.MemberAddAsLearner(ctx, []string{"http://" + clustertest.FreeAddress(t)}))(t)
	c.Kill(0)

	save := func(cfg snapshot.DirConfig) (*snapshot.Dir, snapshot.Info) {
		t.Helper()
		dir := require.Must(snapshot.OpenDirContext(ctx, from, cfg))(t)
		defer dir.Close()
		info := require.Must(dir.Save(ctx, snapshot.SaveConfig{Path: filepath.Join(t.TempDir(), "s.db")}))(t)
		if dir.Revision != info.Revision || dir.Term != info.Term || dir.Index != info.Index {
			t.Errorf("got %+v for the snapshot %+v, want the same revision, term and index", dir, info)
		}
		return dir, info
	}
	_, want := save(snapshot.DirConfig{NoReplay: true})
	require.NoError(t, os.WriteFile(path, []byte(earlier), 0o600))
	before := fingerprints(t, from)

	places := []string{t.TempDir()}
	if runtime.GOOS == "linux" { // these need a copy in memory
		places = append(places, filepath.Join(t.TempDir(), "missing"), from)
	}
	for _, place := range places {
		dir, got := save(snapshot.DirConfig{TempDir: place})
		if dir.Replayed == 0 || got.Term != want.Term || got.Index != want.Index || got.Revision != want.Revision {
			t.Errorf("%s: got %+v after %d entries, want %+v", place, got, dir.Replayed, want)
		}
		if got, want := stored(t, got.Path), stored(t, want.Path); !maps.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", place, got, want)
		}
	}

	canceled, cancel := context.WithCancel(ctx)
	cancel()
	_, err := snapshot.OpenDirContext(canceled, from, snapshot.DirConfig{TempDir: places[0]})
	locktest.WantError(t, "a canceled replay", err, context.Canceled)
	if left := listDir(t, places[0]); left != "[]" {
		t.Errorf("got the temporary files %s, want none", left)
	}

	if dir, got := save(snapshot.DirConfig{NoReplay: true}); got.Revision != kept || dir.Unapplied != want.Index-got.Index {
		t.Errorf("got %+v, want revision %d, and the entries up to %d unapplied", dir, kept, want.Index)
	}
	if after := fingerprints(t, from); !maps.Equal(before, after) {
		t.Errorf("the directory has changed from %v to %v", before, after)
	}
}

// stored returns the latest version of each key in a snapshot, its users, and the IDs of its leases.
func stored(t *testing.T, path string) map[string]string {
	t.Helper()
	db := require.Must(bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true}))(t)
	defer db.Close()

	all := map[string]string{}
	require.NoError(t, db.View(func(tx *bbolt.Tx) error {
		return errors.Join(
			tx.Bucket(schema.Key.Name()).ForEach(func(at, value []byte) error {
				kv := &mvccpb.KeyValue{}
				err := proto.Unmarshal(value, kv)
				all["key "+string(kv.Key)] = string(value)
				if mvcc.IsTombstone(at) {
					delete(all, "key "+string(kv.Key))
				}
				return err
			}),
			tx.Bucket(schema.AuthUsers.Name()).ForEach(func(name, value []byte) error {
				all["user "+string(name)] = string(value)
				return nil
			}),
			tx.Bucket(schema.Lease.Name()).ForEach(func(id, _ []byte) error {
				all["lease "+string(id)] = ""
				return nil
			}),
		)
	}))
	return all
}

// A leader that is cut off keeps appending to its log, so its snapshot can have the higher revision and index. The term shows
// that the other survivor has the acknowledged write.
func TestSurvivorsAreComparedByTerm(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := clustertest.Start(t, 3)
	deposed := c.Leader(ctx)
	other := (deposed + 1) % 3
	cutOff, majority := c.MemberClient(t, deposed), c.MemberClient(t, other)
	put(t, cutOff, "k", "first")

	c.Cut(deposed)
	var writes sync.WaitGroup
	for range 50 {
		writes.Go(func() {
			within, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, _ = cutOff.Put(within, "k", "never committed")
		})
	}
	writes.Wait()
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the others accept a write", func() bool {
		within, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return require.ErrOf(majority.Put(within, "k", "acknowledged")) == nil
	})
	for i := range c.Members {
		c.Kill(i)
	}

	stale := require.Must(snapshot.OpenDir(c.Config(deposed).DataDir))(t)
	defer stale.Close()
	current := require.Must(snapshot.OpenDir(c.Config(other).DataDir))(t)
	defer current.Close()
	if stale.Term >= current.Term {
		t.Errorf("got term %d for the deposed leader, want less than %d", stale.Term, current.Term)
	}
}

func TestOpenDirRefuses(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	from := c.Config(0).DataDir
	put(t, c.Client(t), "k", "a sound value")
	locktest.WantError(t, "a running member", require.ErrOf(snapshot.OpenDir(from)), cluster.ErrInUse)
	c.Stop(0)

	for _, pattern := range []string{"member/snap/db", "member/wal/*.wal"} {
		path := require.Must(filepath.Glob(filepath.Join(from, pattern)))(t)[0]
		sound := require.Must(os.ReadFile(path))(t)
		require.NoError(t, os.WriteFile(path, bytes.ReplaceAll(sound, []byte("a sound value"), []byte("a wrong value")), 0o600))
		locktest.WantError(t, "damage in "+pattern, require.ErrOf(snapshot.OpenDir(from)), cluster.ErrDamaged)

		dir, err := snapshot.OpenDirContext(t.Context(), from, snapshot.DirConfig{NoReplay: true})
		if onlyTheLog := strings.HasSuffix(path, ".wal"); (err == nil) != onlyTheLog {
			t.Errorf("damage in %s: got %v without a replay, want a refusal only if the database is damaged", pattern, err)
		}
		if err == nil {
			dir.Close()
		}
		require.NoError(t, os.WriteFile(path, sound, 0o600))
	}

	for _, wrong := range []string{t.TempDir(), filepath.Join(from, "member"), filepath.Join(from, "missing")} {
		if _, err := snapshot.OpenDir(wrong); err == nil || !strings.Contains(err.Error(), "--data-dir") {
			t.Errorf("%s: got %v, want advice on which directory to name", wrong, err)
		}
	}

	dir := require.Must(snapshot.OpenDir(from))(t)
	if !dir.Checksummed {
		t.Error("got no checksum, want that of the clean stop")
	}
	locktest.WantError(t, "a start during a save", require.ErrOf(cluster.Start(t.Context(), c.Config(0))), cluster.ErrInUse)
	dir.Close()
}

// Without the other members, nobody can settle whose data is sound.
func TestOpenDirRefusesDisputedData(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.Kill(0)

	db := require.Must(bbolt.Open(filepath.Join(c.Config(0).DataDir, "member", "snap", "db"), 0o600, nil))(t)
	alarm := require.Must(proto.Marshal(&pb.AlarmMember{MemberID: 1, Alarm: pb.AlarmType_CORRUPT}))(t)
	err := db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(schema.Alarm.Name()).Put(alarm, nil) })
	require.NoError(t, errors.Join(err, db.Close()))

	if _, err := snapshot.OpenDir(c.Config(0).DataDir); !errors.Is(err, cluster.ErrDamaged) || !strings.Contains(err.Error(), "CORRUPT") {
		t.Errorf("got %v, want ErrDamaged and the alarm", err)
	}
}
