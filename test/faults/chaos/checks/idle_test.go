//go:build long

package checks

import (
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// The holder is on the host of c2, and every fault lasts from 100 s to 110 s.
func TestIdleHolders(t *testing.T) {
	fault := func(round int, reason string, victims ...string) history.Fault {
		return history.Fault{Round: round, Victims: victims, Begin: 100 * second, Healed: 110 * second,
			Cost: history.Cost{Sessions: true, IdleLocks: reason}}
	}
	type faults = []history.Fault
	noMajority := faults{fault(1, "no majority", "m1", "m2")}

	for _, c := range []struct {
		name          string
		faults        faults
		granted, lost history.Time
		ok            bool
	}{
		{"kept", faults{fault(1, "", "m1")}, second, history.Never, true},
		{"lost without a fault", nil, second, 105 * second, false},
		{"lost to a fault that may cost only short sessions", faults{fault(1, "", "m1", "m2", "m3")}, second, 105 * second, false},
		{"lost without a majority", noMajority, second, 105 * second, true},
		{"lost a TTL later", noMajority, second, 125 * second, true},
		{"lost long afterwards", noMajority, second, 129 * second, false},
		{"lost beforehand", noMajority, second, 99 * second, false},
		{"granted afterwards and lost", noMajority, 111 * second, 125 * second, false},
		{"lost while it is cut off", faults{fault(1, "cut off", "c2")}, second, 105 * second, true},
		{"lost while another host is cut off", faults{fault(1, "cut off", "c1")}, second, 105 * second, false},
		{"lost to two member faults at once", faults{fault(1, "", "m1"), fault(1, "", "m2")}, second, 105 * second, true},
		{"lost to two member faults in turn", faults{fault(1, "", "m1"), fault(2, "", "m2")}, second, 105 * second, false},
		{"lost to a member fault and a client fault", faults{fault(1, "", "m1"), fault(1, "", "c2")}, second, 105 * second, false},
	} {
		hold := history.IdleHold{Lock: "idle/java/1", Host: "c2", Granted: c.granted, Lost: c.lost}
		results := Run(Input{Faults: c.faults, Idle: []history.IdleHold{hold}, IdleTTL: 15 * time.Second})
		got := results[slices.IndexFunc(results, func(r Result) bool { return r.Name == idleCheck().name })]
		if got.OK() != c.ok {
			t.Errorf("%s: got the objections %v; want none: %t", c.name, got.Violations, c.ok)
		}
	}
}
