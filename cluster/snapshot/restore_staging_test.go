package snapshot_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/staging"
)

const floor = 4_000_000_000_000_000 // above the clock until 2096

func TestEmptyStartsAboveTheFloor(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 3} {
		configs := clustertest.Configs(t, clustertest.Config{Members: n})
		digests := map[string]bool{}
		for _, cfg := range configs {
			mustMkdir(t, cfg.DataDir)
			if err := staging.Empty(cfg.DataDir, floor); err != nil {
				t.Fatal(err)
			}
			digest, err := staging.Digest(cfg.DataDir)
			if err != nil {
				t.Fatal(err)
			}
			digests[digest] = true
			apply(t, cfg)
		}
		if len(digests) != 1 {
			t.Errorf("got %d different databases for one floor, want the same bytes", len(digests))
		}

		endpoints := startAll(t, configs...)
		for i, endpoint := range endpoints {
			if got, want := put(t, newEtcd(t, endpoint), "k", "v"), int64(floor+1+i); got != want {
				t.Errorf("member %d of %d: got revision %d, want %d", i, n, got, want)
			}
		}
	}
}

func TestEmptyRefusesAFloor(t *testing.T) {
	for _, bad := range []int64{-1, 0, staging.MaxFloor + 1} {
		dir := t.TempDir()
		if err := staging.Empty(dir, bad); err == nil {
			t.Errorf("floor %d: got no error, want one", bad)
		}
		if got := listDir(t, dir); got != "[]" {
			t.Errorf("floor %d: left %s", bad, got)
		}
	}
}

func TestOriginIsKept(t *testing.T) {
	dir := t.TempDir()
	if _, ok, err := staging.ReadOrigin(dir); ok || err != nil {
		t.Errorf("no origin: got %t, %v, want false", ok, err)
	}

	want := staging.Origin{IncarnationID: "00112233445566778899aabbccddeeff", Floor: 1 << 52}
	if err := staging.WriteOrigin(dir, want); err != nil {
		t.Fatal(err)
	}
	if got, ok, err := staging.ReadOrigin(dir); got != want || !ok || err != nil {
		t.Errorf("got %v, %t, %v, want %v", got, ok, err, want)
	}
	if got := listDir(t, dir); got != "[origin.json]" {
		t.Errorf("got %s, want only origin.json", got)
	}
}

// Without that time, the members would let a job that runs at most once repeat its ticks.
func TestOriginOfAnOlderRestoreHasItsTime(t *testing.T) {
	dir, restored := t.TempDir(), time.Now().Add(-time.Hour)
	older := staging.Origin{IncarnationID: "00112233445566778899aabbccddeeff", Snapshot: strings.Repeat("ab", 32), Floor: floor}
	if err := staging.WriteOrigin(dir, older); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(filepath.Join(dir, staging.OriginFile), restored, restored); err != nil {
		t.Fatal(err)
	}

	if got := originOf(t, dir).RestoredAt; got != restored.Unix() {
		t.Errorf("got the time %d, want %d", got, restored.Unix())
	}
}
