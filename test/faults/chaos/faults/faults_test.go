//go:build long && linux

package faults

import (
	"slices"
	"testing"
	"time"
)

// The code that runs kinds relies on all of this.
func TestKinds(t *testing.T) {
	seen := map[string]bool{}
	for _, k := range All() {
		if seen[k.Name] || k.Group == "" || k.Do == nil || k.Cost.Words == "" || len(k.Takes) == 0 {
			t.Errorf("%q is there twice, or has no group, does or takes nothing, or says nothing of its cost", k.Name)
		}
		seen[k.Name] = true

		if k.Cost.Service < slack || k.Cost.Service > time.Minute || (k.Cost.Pauses && !k.Cost.Sessions) ||
			!slices.Contains([]string{"", "kv", "redis"}, k.Cost.Rollback) {
			t.Errorf("%s: its cost makes no sense: %+v", k.Name, k.Cost)
		}
	}

	if len(seen) != 95 {
		t.Errorf("%d kinds, want the 95 of docs/design/reliability.md", len(seen))
	}
}
