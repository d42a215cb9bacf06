package checks

import (
	"slices"
	"testing"

	"github.com/fencelock/fencelock/test/chaos/history"
)

// exactRun is a correct run with the store's history: c1 and then c2 write to a counter.
func exactRun() Input {
	const lock = "kv/counter/0"
	in := Input{TTL: 2e9, Election: 1e9, Store: &history.Store{}}
	previous := ""
	for i, client := range []string{"c1.1", "c2.1"} {
		at, token := history.Time(1+i)*second, int64(10+i)
		add := func(id int, kind history.Kind, when history.Time, value, prev string) {
			e := history.Event{Client: client, ID: id, Hold: 1, Kind: kind, Lock: lock, Token: token, Outcome: history.OK, Value: value, Prev: prev}
			e.Deadline = at + 10*second
			in.Ops = append(in.Ops, history.Op{Event: e, Call: when, Return: when + ms})
		}
		value := history.Name(client, 2)
		add(1, history.Acquire, at, "", "")
		add(2, history.Put, at+100*ms, value, previous)
		add(3, history.Release, at+900*ms, "", "")
		in.Store.Writes = append(in.Store.Writes, history.Stored{Lock: lock, Key: "n", Value: value, Revision: 20 + 2*int64(i)})
		in.Store.Claims = append(in.Store.Claims, history.Claim{
			Lock: lock, Owner: client, Token: token, Ended: 21 + 2*int64(i), From: second, Until: at + 901*ms,
		})
		previous = value
	}
	return in
}

func TestExactChecks(t *testing.T) {
	const overtaken, first, unused, applied, none = 0, 1, 2, 3, -1 // indexes in exact
	holdsOn := func(in *Input) { in.Ops[2].Call = 2*second + 2*ms }
	lingers := func(in *Input) { in.Store.Claims[1].Until += 3 * second }
	fault := func(in *Input, group string, victims ...string) {
		in.Faults = append(in.Faults, history.Fault{Group: group, Victims: victims, Begin: 1500 * ms, Healed: 1600 * ms, End: 1600 * ms})
	}
	for _, c := range []struct {
		name   string
		change func(*Input)
		want   int // the check that objects
	}{
		{"the correct run", func(*Input) {}, none},
		{"an overlap of a millisecond", holdsOn, overtaken},
		{"an overlap after the deadline", func(in *Input) {
			holdsOn(in)
			in.Ops[0].Deadline, in.Ops[2].Deadline = 2*second, 2*second
		}, none},
		{"an overlap after a break", func(in *Input) {
			holdsOn(in)
			fault(in, "lock", "c1.1", "kv/counter/0")
		}, none},
		{"an overlap after a pause", func(in *Input) {
			holdsOn(in)
			fault(in, "process", "c1")
		}, overtaken},
		{"a claim that ended while it waited", func(in *Input) { in.Store.Claims[1].Ended = 15 }, first},
		{"a claim that was shared", func(in *Input) { in.Store.Claims[1].Shared = true }, first},
		{"a claim that outlasts its release", lingers, unused},
		{"the same after its owner's fault", func(in *Input) {
			lingers(in)
			fault(in, "network", "c2")
		}, none},
		{"the same after another client's fault", func(in *Input) {
			lingers(in)
			fault(in, "network", "c1")
		}, unused},
		{"a write that is applied again", func(in *Input) { in.Store.Writes = append(in.Store.Writes, in.Store.Writes[0]) }, applied},
		{"a refused write that is applied", func(in *Input) { in.Ops[4].Outcome = history.Refused }, applied},
		{"an acknowledged write that is not", func(in *Input) { in.Store.Writes = in.Store.Writes[:1] }, applied},
		{"a write over a value that was not read", func(in *Input) { in.Ops[4].Prev = "" }, applied},
	} {
		in := exactRun()
		c.change(&in)
		slices.SortStableFunc(in.Ops, called)
		for i, check := range exact() {
			if got := check.do(newRun(in)); got.OK() == (i == c.want) {
				t.Errorf("%s: %q has the objections %v; want some: %t", c.name, check.name, got.Violations, i == c.want)
			}
		}
	}
}
