package locks

import (
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client/history"
)

// Whoever types a prefix without its slash finds nothing, and learns why, whatever the flags.
func TestEmptyHistoryOfANameSuggestsThePrefix(t *testing.T) {
	now := time.Now()
	for flags, q := range map[string]history.Query{
		"none":    {Name: "orders"},
		"--event": {Name: "orders", Kinds: []history.Kind{history.Broken}},
		"--at":    {Name: "orders", Since: now, Until: now},
	} {
		var table strings.Builder
		historyResult{query: q, zone: time.UTC, now: now}.Table(&table)
		if want := "add a slash: orders/"; !strings.Contains(table.String(), want) {
			t.Errorf("%s: got %q, want %q in it", flags, &table, want)
		}
	}
}
