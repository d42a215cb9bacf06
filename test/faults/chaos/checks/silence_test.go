//go:build long

package checks

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// The second holder of exactRun gets a limit of a second. It is granted the lock at 2 s, writes at 2.1 s, and then hangs.
func TestSilentHolders(t *testing.T) {
	for _, c := range []struct {
		name       string
		lost, gone history.Time
		struck     string // the victim of a fault
		ok         bool
	}{
		{"it gives up at its limit", 3101 * ms, 3110 * ms, "", true},
		{"it overlooks the write", 3001 * ms, 3010 * ms, "", false},
		{"it keeps its claim", 3101 * ms, 7 * second, "", false},
		{"it keeps its claim while it is cut off", 3101 * ms, 7 * second, "c2", true},
		{"it keeps its claim while another is cut off", 3101 * ms, 7 * second, "c1", false},
	} {
		in := exactRun()
		in.Ops[3].MaxSilence = time.Second
		loss := &in.Ops[5]
		loss.Kind, loss.Call, loss.Return = history.Lost, c.lost, c.lost
		loss.Reason = "lock lost: the holder gave it up after 1s without progress"
		in.Store.Claims[1].Until = c.gone
		if c.struck != "" {
			in.Faults = []history.Fault{{Group: "network", Victims: []string{c.struck},
				Begin: 3 * second, Healed: 6 * second, End: 6 * second}}
		}

		if got := (check{examine: checkSilentHolders}).do(newRun(in)); got.OK() != c.ok {
			t.Errorf("%s: got the objections %v; want none: %t", c.name, got.Violations, c.ok)
		}
	}
}
