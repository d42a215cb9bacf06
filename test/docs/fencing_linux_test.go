//go:build long

package docs

import (
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// TestFencingPage runs the program at the top of docs/guides/fencing.md.
func TestFencingPage(t *testing.T) {
	example := buildExample(t, "report")
	t.Parallel()
	runExample(t, example, clustertest.Start(t, 1).Endpoint(0))
	if got, want := require.File(t, filepath.Dir(example), "report.txt"), "42 orders\n"; got != want {
		t.Errorf("got the report %q, want %q", got, want)
	}
}
