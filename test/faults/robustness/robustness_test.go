//go:build release

package robustness

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"

	"github.com/fencelock/fencelock/internal/test/require"
)

var seed = flag.Uint64("seed", 1, "chooses the order of the faults, and the followers that they hit")

func TestMain(m *testing.M) {
	traffic.RequestTimeout = 3 * time.Second
	m.Run()
}

func TestMembersUnderFaults(t *testing.T) {
	binary := build(t, "")
	faults := slices.Repeat([]fault{pauseLeader, pauseFollower, killLeader, killFollower}, 2)

	for _, profile := range []struct {
		name    string
		traffic traffic.Traffic
	}{
		{"etcd", traffic.EtcdPutDeleteLease},
		{"kubernetes", traffic.Kubernetes},
	} {
		t.Run(profile.name, func(t *testing.T) {
			got, stats := runScenario(t, scenario{binary, profile.traffic, &traffic.CompactionDefault, faults})
			if want := (verdicts{validate.Success, validate.Success, validate.Success}); got != want {
				t.Errorf("got the verdicts %+v, want %+v", got, want)
			}

			// The checker accepts a history in which nothing happens.
			if stats.Succeeded < 3000 || stats.OldReads < 20 || stats.Compactions < 3 || stats.Events < 3000 {
				t.Errorf("got %+v, want at least 3,000 successful operations, 20 old reads, 3 compactions and 3,000 events", stats)
			}
		})
	}
}

// Each defect must get the verdict Failure from the check that is meant to find it, and from no other. The traffic
// does not compact here, or a member that ignores a read's revision would already fail the first check.
func TestDefects(t *testing.T) {
	binary := build(t, overlayWithDefects(t))

	for _, defect := range []struct {
		name string // see testdata/defects.go
		want verdicts
	}{
		{"local-reads", verdicts{Linearization: validate.Failure}}, // the checker then skips the others
		{"lost-events", verdicts{validate.Success, validate.Failure, validate.Success}},
		{"ignored-revisions", verdicts{validate.Success, validate.Success, validate.Failure}},
	} {
		t.Run(defect.name, func(t *testing.T) {
			t.Setenv("ROBUSTNESS_DEFECT", defect.name)
			got, _ := runScenario(t, scenario{binary: binary, traffic: traffic.EtcdPutDeleteLease, faults: []fault{pauseFollower}})
			if got != defect.want {
				t.Errorf("got the verdicts %+v, want %+v", got, defect.want)
			}
		})
	}
}

// overlayWithDefects returns a file for "go build -overlay" that adds testdata/defects.go to package cluster, and
// calls it before a member starts etcd.
func overlayWithDefects(t *testing.T) (overlay string) {
	t.Helper()
	const file, line = "cluster/start.go", "\tif err := m.node.Start(cfg); err != nil {\n"
	source := require.File(t, root, file)
	if n := strings.Count(source, line); n != 1 {
		t.Fatalf("%s has the line %q %d times, want once", file, line, n)
	}

	changed := filepath.Join(t.TempDir(), "start.go")
	require.NoError(t, os.WriteFile(changed, []byte(strings.Replace(source, line, "\taddDefect(cfg)\n"+line, 1)), 0o600))

	// Relative paths begin at the top of the tree, where the build runs.
	replace := map[string]string{file: changed, "cluster/defects.go": "test/faults/robustness/testdata/defects.go"}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	overlay = filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(overlay, text, 0o600))
	return overlay
}
