//go:build long

package snapshot_test

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
func TestSurvivorWhoseDatabaseLagsItsLog(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	path := filepath.Join(c.Config(0).DataDir, "member", "snap", "db")
	kept := put(t, c.Client(t), "k", "kept")
	c.Kill(0)
	earlier := require.File(t, path)

	c.Restart()
	const missing = 10
	etcd := c.Client(t)
	for range missing {
		put(t, etcd, "k", "missing")
	}
	c.Kill(0)
	require.NoError(t, os.WriteFile(path, []byte(earlier), 0o600))

	dir := require.Must(snapshot.OpenDir(c.Config(0).DataDir))(t)
	defer dir.Close()
	if dir.Revision != kept || dir.Unapplied < missing {
		t.Errorf("got revision %d and %d unapplied entries, want %d and at least %d", dir.Revision, dir.Unapplied, kept, missing)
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
