//go:build long

package checks

import (
	"slices"
	"testing"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

func TestPartitionsAreWorked(t *testing.T) {
	const lock = "kv/partitions/0"
	fault := func(kind, group, victim string, at history.Time) func(*Input) {
		return func(in *Input) {
			f := history.Fault{Kind: kind, Group: group, Victims: []string{victim}, Begin: at, Healed: at + ms, End: at + ms}
			in.Faults = append(in.Faults, f)
		}
	}

	// The TTL is 6 s. c1 holds the partition, and is killed at 10 s. c2 is a worker all the time, and takes over.
	for name, c := range map[string]struct {
		right    bool
		takeover history.Time
		change   func(*Input)
	}{
		"after a TTL":                {true, 17 * second, func(*Input) {}},
		"after two TTLs":             {false, 22 * second, func(*Input) {}},
		"another worker dies, too":   {false, 22 * second, fault("kill -9", "process", "c3", 15*second)},
		"the store is full":          {true, 22 * second, fault(history.FullStore, "store", "", 15*second)},
		"the store is compacted":     {false, 22 * second, fault(history.Compaction, "store", "", 15*second)},
		"a member dies":              {true, 22 * second, fault("kill -9", "process", "m1", 15*second)},
		"the only worker is cut off": {true, 22 * second, fault(history.CutOff, "network", "c2", 15*second)},
		"the only worker has left":   {true, 22 * second, func(in *Input) { in.Ops[0].Return = 15 * second }},
		"a worker dies as it takes it": {true, 22 * second, func(in *Input) {
			fault("kill -9", "process", "c3", 16*second)(in)
			in.Store.Claims = []history.Claim{{Lock: history.Roster, Owner: "c3.1", From: 16*second - ms}}
		}},
		"in its back-off": {true, 19 * second, func(in *Input) {
			in.Ops = append(in.Ops, history.Op{Event: history.Event{Kind: history.Fail, Client: "c1.1", Lock: lock}, Call: 10 * second})
		}},
		"long after its back-off": {false, 22 * second, func(in *Input) {
			in.Ops = append(in.Ops, history.Op{Event: history.Event{Kind: history.Fail, Client: "c1.1", Lock: lock}, Call: 10 * second})
		}},
	} {
		grant := func(client string, at history.Time) history.Op {
			e := history.Event{Kind: history.Acquire, Client: client, ID: 2, Lock: lock, Outcome: history.OK}
			return history.Op{Event: e, Call: second, Return: at}
		}

		worker := history.Op{Event: history.Event{Kind: history.Work, Client: "c2.1", ID: 1}, Return: 60 * second}
		in := Input{TTL: 6e9, Election: 1e9, Store: &history.Store{}}
		in.Ops = []history.Op{worker, grant("c1.1", 2*second), grant("c2.1", c.takeover)}
		fault("kill -9", "process", "c1", 10*second)(&in)
		c.change(&in)
		slices.SortStableFunc(in.Ops, compareCalls)

		var got Result
		checkPartitions(newRun(in), &got)
		if got.OK() != c.right {
			t.Errorf("%s: right: %t, want %t: %v", name, got.OK(), c.right, got.Violations)
		}
	}
}
