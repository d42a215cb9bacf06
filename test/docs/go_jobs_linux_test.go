//go:build long

package docs

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

// TestGoJobsPage runs the program at the top of docs/guides/go-jobs.md twice.
func TestGoJobsPage(t *testing.T) {
	example := buildExample(t, "invoices")
	t.Parallel()
	endpoint := clustertest.Start(t, 1).Endpoint(0)

	first := runExample(t, example, endpoint)
	if !strings.HasPrefix(first, "sending the invoices for ") {
		t.Errorf("got %q from the first run, want it to send the invoices", first)
	}
	if second := runExample(t, example, endpoint); second == first { // it prints nothing, unless a new month has just begun
		t.Errorf("got %q from both runs, want it once", second)
	}
}
