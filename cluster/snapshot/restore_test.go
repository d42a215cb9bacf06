package snapshot_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/staging"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// fixture describes a snapshot of a cluster with sample data.
type fixture struct {
	file     string
	info     snapshot.Info
	revision int64 // of the last write
	kept     int64 // of fencelock/kv/a/@/x
}

// newFixture creates claims with and without a lease, fences in two namespaces, data, a
// record that looks like a fence, and a user.
func newFixture(t *testing.T) fixture {
	t.Helper()
	c := clustertest.Start(t, 1)
	etcd := c.Client(t)
	lease, err := etcd.Grant(t.Context(), 60)
	if err != nil {
		t.Fatal(err)
	}

	fence := string(keys.FenceValueOf(7))
	var fix fixture
	put(t, etcd, "fencelock/kv/a/@/x", "old")
	fix.kept = put(t, etcd, "fencelock/kv/a/@/x", "new")
	put(t, etcd, "fencelock/kv/a/@/fence/b", fence)
	put(t, etcd, "fencelock/kv/a/@/gone", "")
	if _, err := etcd.Delete(t.Context(), "fencelock/kv/a/@/gone"); err != nil {
		t.Fatal(err)
	}

	put(t, etcd, "fencelock/lock/a/@/1-1", "{}", clientv3.WithLease(lease.ID))
	put(t, etcd, "fencelock/lock/a/@/2-1", "{}")
	put(t, etcd, "fencelock/semaphore/s/@limit", "3")
	put(t, etcd, "fencelock/semaphore/s/@/1-1", "{}", clientv3.WithLease(lease.ID))
	put(t, etcd, "elsewhere", "", clientv3.WithLease(lease.ID))
	put(t, etcd, "fencelock/fence/a", fence)
	put(t, etcd, "other/space/fence/a/b", fence)
	put(t, etcd, "other/space/lock/a/b/@/3-1", "{}")
	if _, err := etcd.UserAdd(t.Context(), "root", "secret"); err != nil {
		t.Fatal(err)
	}
	fix.revision = put(t, etcd, "last", "")

	fix.file = filepath.Join(t.TempDir(), "fixture.db")
	fix.info = mustSave(t, etcd, fix.file)
	return fix
}

func mustSave(t *testing.T, etcd *clientv3.Client, path string) snapshot.Info {
	t.Helper()
	revision, err := snapshot.Revision(t.Context(), etcd)
	if err != nil {
		t.Fatal(err)
	}
	info, err := snapshot.Save(t.Context(), etcd, snapshot.SaveConfig{Path: path, AtLeast: revision})
	if err != nil {
		t.Fatal(err)
	}
	return info
}

func mustRestore(t *testing.T, file, dir string, floor int64) snapshot.Restored {
	t.Helper()
	r, err := snapshot.Restore(t.Context(), snapshot.RestoreConfig{Snapshot: file, DataDir: dir, Floor: floor})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestVerifyTellsWhatIsIn(t *testing.T) {
	t.Parallel()
	fix := newFixture(t)
	got, err := snapshot.Verify(t.Context(), fix.file)
	if err != nil {
		t.Fatal(err)
	}

	if got.Revision != fix.revision || got.Keys != 12 || got.Locks != 3 || got.Fences != 2 || got.Leases != 1 {
		t.Errorf("got %+v, want revision %d, 12 keys, 3 locks, 2 fences, 1 lease", got, fix.revision)
	}
	if got.SHA256 != fix.info.SHA256 || got.Size != fix.info.Size || time.Since(got.Modified) > time.Hour {
		t.Errorf("got %+v, want what was saved: %+v", got, fix.info)
	}
	if info, err := os.Stat(fix.file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, %v, want 0600", info.Mode(), err)
	}
}

func TestRestoreEdits(t *testing.T) {
	t.Parallel()
	fix := newFixture(t)
	configs := clustertest.Configs(t, clustertest.Config{Members: 3})

	digests, incarnations := map[string]bool{}, map[string]bool{}
	for _, cfg := range configs {
		r := mustRestore(t, fix.file, cfg.DataDir, floor)
		kept := originOf(t, cfg.DataDir)
		digests[r.SHA256] = true
		incarnations[kept.IncarnationID] = true
		if got, want := fmt.Sprint(r.Namespaces), "[fencelock/ other/space/]"; got != want || r.Dropped != 5 || r.Floor != floor {
			t.Errorf("got namespaces %s, %d keys dropped, floor %d, want %s, 5, %d", got, r.Dropped, r.Floor, want, int64(floor))
		}
		if kept.Snapshot != r.SHA256 || kept.Floor != r.Floor || kept.Source == "" {
			t.Errorf("origin.json: got %v, want a source, the sum %s and the floor %d", kept, r.SHA256, r.Floor)
		}
		if digest, err := staging.Digest(cfg.DataDir); digest != r.SHA256 || err != nil {
			t.Errorf("origin.db has the sum %s, %v, want %s", digest, err, r.SHA256)
		}
		apply(t, cfg)
	}
	if len(digests) != 1 || len(incarnations) != 3 {
		t.Errorf("got %d databases and %d incarnation IDs, want 1 and 3", len(digests), len(incarnations))
	}

	endpoints := startAll(t, configs...)
	wantEdited(t, newEtcd(t, endpoints...), fix)

	hashes := map[uint32]bool{}
	for _, endpoint := range endpoints {
		resp, err := newEtcd(t, endpoint).HashKV(t.Context(), endpoint, floor)
		if err != nil {
			t.Fatal(err)
		}
		hashes[resp.Hash] = true
	}
	if len(hashes) != 1 {
		t.Errorf("got %d different hashes at the floor, want one", len(hashes))
	}
}

func wantEdited(t *testing.T, etcd *clientv3.Client, fix fixture) {
	t.Helper()
	resp, err := etcd.Get(t.Context(), "", clientv3.WithFromKey())
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, kv := range resp.Kvs {
		if string(kv.Key) == keys.AuditKey { // the tests of the history check it
			continue
		}
		at := kv.ModRevision
		if at < fix.kept || (at > fix.kept && at < floor) {
			at = 0
		}
		got = append(got, fmt.Sprintf("%s=%s@%d", kv.Key, kv.Value, at))
		if kv.Lease != 0 {
			t.Errorf("%s has the lease %x, want none", kv.Key, kv.Lease)
		}
	}

	closed := string(keys.Closed(floor))
	want := []string{
		"fencelock/fence/a=" + closed + fmt.Sprintf("@%d", int64(floor)),
		"fencelock/kv/a/@/fence/b=" + string(keys.FenceValueOf(7)) + "@0",
		fmt.Sprintf("fencelock/kv/a/@/x=new@%d", fix.kept),
		"fencelock/semaphore/s/@limit=3@0",
		"last=@0",
		"other/space/fence/a/b=" + closed + fmt.Sprintf("@%d", int64(floor)),
	}
	if g, w := strings.Join(got, "\n"), strings.Join(want, "\n"); g != w {
		t.Errorf("got\n%s\nwant\n%s", g, w)
	}

	if leases, err := etcd.Leases(t.Context()); err != nil || len(leases.Leases) != 0 {
		t.Errorf("got leases %v, %v, want none", leases, err)
	}
	if users, err := etcd.UserList(t.Context()); err != nil || fmt.Sprint(users.Users) != "[root]" {
		t.Errorf("got users %v, %v, want root", users, err)
	}
	wantNewHistory(t, etcd, fix)
}

// wantNewHistory checks that watches of the old history get an error, and that the new
// history starts above the floor.
func wantNewHistory(t *testing.T, etcd *clientv3.Client, fix fixture) {
	t.Helper()
	if _, err := etcd.Get(t.Context(), "last", clientv3.WithRev(fix.revision)); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("read at the snapshot's revision: got %v, want %v", err, rpctypes.ErrCompacted)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if resp := <-etcd.Watch(ctx, "last", clientv3.WithRev(fix.revision+1)); !errors.Is(resp.Err(), rpctypes.ErrCompacted) {
		t.Errorf("watch from the snapshot's revision: got %v, want %v", resp.Err(), rpctypes.ErrCompacted)
	}

	if got := put(t, etcd, "next", ""); got != floor+2 { // the record of the restore comes first
		t.Errorf("got revision %d, want %d", got, int64(floor+2))
	}
}

// If a snapshot is restored twice, the second cluster starts above all tokens of the
// first, provided that the first one issued less than a million per second.
func TestRestoreTwiceRises(t *testing.T) {
	t.Parallel()
	fix := newFixture(t)
	wantRising(t, fix.file, fix.revision)
}

// wantRising restores a snapshot twice with the default floor. Both floors must be in the
// past, because a new cluster can start at the current time.
func wantRising(t *testing.T, file string, revision int64) {
	t.Helper()
	firstDir, secondDir := filepath.Join(t.TempDir(), "m"), filepath.Join(t.TempDir(), "m")
	first := mustRestore(t, file, firstDir, 0)
	second := mustRestore(t, file, secondDir, 0)

	floors := []int64{revision, first.Floor, second.Floor, time.Now().UnixMicro()}
	if !slices.IsSorted(floors) || len(slices.Compact(floors)) < 4 {
		t.Errorf("got %d: want that the revision, the floors of the two restores and the present rise", floors)
	}
	if incarnation := originOf(t, firstDir).IncarnationID; incarnation == originOf(t, secondDir).IncarnationID {
		t.Errorf("both have the incarnation ID %s", incarnation)
	}
}

func originOf(t *testing.T, dir string) staging.Origin {
	t.Helper()
	origin, ok, err := staging.ReadOrigin(dir)
	if !ok || err != nil {
		t.Fatalf("read the origin: got %t, %v, want one", ok, err)
	}
	return origin
}

// A restored cluster can be saved and restored again, immediately and repeatedly.
func TestRestoreOfARestore(t *testing.T) {
	t.Parallel()
	fix := newFixture(t)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	mustRestore(t, fix.file, cfg.DataDir, 0)
	apply(t, cfg)

	again := filepath.Join(t.TempDir(), "again.db")
	info := mustSave(t, newEtcd(t, startAll(t, cfg)...), again)
	wantRising(t, again, info.Revision)
	if info.Fences != 2 {
		t.Errorf("got %d fences, want 2", info.Fences)
	}
}

// If tokens are ahead of the clock, the floors of further restores continue to rise, even
// above the maximum floor of a new cluster, and the user is warned.
func TestRestoreAheadOfTheClock(t *testing.T) {
	t.Parallel()
	fix := newFixture(t)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	mustRestore(t, fix.file, cfg.DataDir, staging.MaxFloor)
	apply(t, cfg)
	again := filepath.Join(t.TempDir(), "again.db")
	info := mustSave(t, newEtcd(t, startAll(t, cfg)...), again)

	first := mustRestore(t, again, filepath.Join(t.TempDir(), "m"), 0)
	second := mustRestore(t, again, filepath.Join(t.TempDir(), "m"), 0)
	floors := []int64{info.Revision + 1_000_000_000, first.Floor, second.Floor}
	if !slices.IsSorted(floors) || first.Floor == second.Floor {
		t.Errorf("got %d: want that the snapshot, and a billion, and the floors of two restores rise", floors)
	}
	if !first.ClockBehind {
		t.Error("the clock is not said to be behind")
	}

	mustRestore(t, again, filepath.Join(t.TempDir(), "m"), second.Floor) // like on other hosts
	mistyped := snapshot.RestoreConfig{Snapshot: again, DataDir: filepath.Join(t.TempDir(), "m"), Floor: info.Revision + 1<<51}
	if _, err := snapshot.Restore(t.Context(), mistyped); err == nil {
		t.Error("a floor that was mistyped: got no error")
	}
}

// A cluster without data can also be saved.
func TestEmptyCluster(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "empty.db")
	c := clustertest.Start(t, 1)
	want := c.Members[0].Revision()
	info := mustSave(t, c.Client(t), file)
	if info.Revision != want || info.Keys != 0 {
		t.Errorf("got revision %d and %d keys, want %d and none", info.Revision, info.Keys, want)
	}
	mustRestore(t, file, t.TempDir(), info.Revision+1)
}
