//go:build long

package checks

import (
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

func TestRightRun(t *testing.T) {
	in := correctRun()
	for _, r := range Run(in) {
		if !r.OK() || r.Counted == 0 {
			t.Errorf("%s: counted %d, %d violations: %v", r.Name, r.Counted, r.Wrong, r.Violations)
		}
	}

	for _, l := range Losses(in) {
		if l.Lost != 0 || l.Stated != 0 || l.Acknowledged == 0 {
			t.Errorf("losses %+v, want none", l)
		}
	}
}

// A check that has examined nothing fails.
func TestSawNothing(t *testing.T) {
	failed := 0
	for _, r := range Run(Input{}) {
		if !r.OK() {
			failed++
		}
	}

	if failed != 4 { // tokens, order, members, leftovers: every run has something for them
		t.Errorf("%d checks object to an empty run, want 4", failed)
	}
}

// wrongRun is the correct run with one change.
type wrongRun struct {
	check  string // the check that must fail
	name   string
	change func(t *testing.T, in *Input)
}

// Each check objects to its wrong runs, and not to a cost that a fault has stated.
func TestWrongRuns(t *testing.T) {
	for excused, runs := range map[bool][]wrongRun{false: wrongRuns(), true: excusedRuns()} {
		for _, w := range runs {
			t.Run(w.check+"/"+w.name, func(t *testing.T) {
				in := correctRun()
				w.change(t, &in)

				results := Run(in)
				r := results[slices.IndexFunc(results, func(r Result) bool { return r.Name == w.check })]
				if r.OK() != excused {
					t.Errorf("passed: %t, want %t; counted %d, %s; objections: %v", r.OK(), excused, r.Counted, r.Note, r.Violations)
				}
			})
		}
	}
}

// Each check has at least two runs to which it must object.
func TestEveryCheckCanFail(t *testing.T) {
	n := map[string]int{}
	for _, w := range wrongRuns() {
		n[w.check]++
	}

	for _, c := range commonChecks() {
		if n[c.name] < 2 {
			t.Errorf("%d wrong runs for %q, want two", n[c.name], c.name)
		}
	}
}

func stop(in *Input, from, to history.Time, client string) {
	in.Faults = append(in.Faults, history.Fault{Kind: "SIGSTOP of a client", Group: "client", Round: 9, Begin: from, Healed: to,
		Victims: []string{client}, Cost: history.Cost{Pauses: true, Sessions: true}})
}

// rollBack adds a fault that may roll a target back to before the lock's nth write.
func rollBack(target, lock string, n int) func(*testing.T, *Input) {
	return func(t *testing.T, in *Input) {
		vanish(lock, n)(t, in)
		w := find(t, in, lock, history.Put, n)
		in.Faults = append(in.Faults, history.Fault{Kind: "restore", Group: "cluster", Round: 8,
			Begin: w.Return + ms/2, Healed: w.Return + ms,
			Cost: history.Cost{Rollback: target, Since: w.Call - ms, SinceEnd: w.Call - ms}})
	}
}

// jump changes the sum of the bank in Redis, from its nth read on.
type jump struct {
	n  int
	by int64
}

// tornTransfer rolls Redis back between a holder's read and its transfer, or just before that read.
// The read that shows this transfer is number 4, and the sum is 500.
func tornTransfer(afterRead bool, jumps ...jump) func(*testing.T, *Input) {
	return func(t *testing.T, in *Input) {
		read := find(t, in, "redis/bank/0", history.List, 3)
		cut := read.Call - 1
		if afterRead {
			cut = read.Return
		}
		in.Faults = append(in.Faults, history.Fault{Kind: "power cut", Group: "resource", Round: 8, Begin: cut - 1, Healed: cut + 1,
			Cost: history.Cost{Rollback: "redis", Since: cut - 1, SinceEnd: cut}})

		for _, j := range jumps {
			first := find(t, in, read.Lock, history.List, j.n)
			for i := range in.Ops {
				if o := &in.Ops[i]; o.Lock == read.Lock && o.Kind == history.List && o.Call >= first.Call {
					o.Sum += j.by
				}
			}
		}
	}
}

// restoreAmidHold adds a holder whose claim a restore has deleted, and who holds on after its successor's grant.
func restoreAmidHold(holdsOn history.Time) func(*testing.T, *Input) {
	return func(_ *testing.T, in *Input) {
		at := in.Ops[len(in.Ops)-1].Return + 10*second
		hold := func(client string, token int64, from, to history.Time) {
			e := history.Event{Client: client, ID: 1, Kind: history.Acquire, Lock: "file/counter/1", Token: token, Outcome: history.OK}
			in.Ops = append(in.Ops, history.Op{Event: e, Call: from - ms, Return: from})
			e.ID, e.Hold, e.Kind = 2, 1, history.Release
			in.Ops = append(in.Ops, history.Op{Event: e, Call: to, Return: to + ms})
		}

		hold("c5.1", 1, at, at+second+holdsOn)
		hold("c6.1", 2, at+second, at+second+ms)
		in.Faults = append(in.Faults, history.Fault{Kind: "restore", Group: "cluster", Round: 8, Begin: at + ms, Healed: at + 2*ms,
			Cost: history.Cost{Rollback: "kv", Sessions: true}})
	}
}

// breakAmidCut is like restoreAmidHold, but the claim is broken while a member or a client is cut off.
func breakAmidCut(victim string, holdsOn history.Time) func(*testing.T, *Input) {
	return func(t *testing.T, in *Input) {
		restoreAmidHold(holdsOn)(t, in)
		f := &in.Faults[len(in.Faults)-1]
		f.Kind, f.Group, f.Cost = "break", "lock", history.Cost{}
		in.Faults = append(in.Faults, history.Fault{Kind: "cut off", Group: "network", Round: f.Round,
			Begin: f.Begin, Healed: f.Begin + 3*second, Victims: []string{victim}})
	}
}

// staleGrant adds a holder that learns of its grant just after its successor does, and holds on. The fault precedes both grants.
func staleGrant(fault string, holdsOn history.Time) func(*testing.T, *Input) {
	return func(_ *testing.T, in *Input) {
		at := in.Ops[len(in.Ops)-1].Return + 10*second
		hold := func(client string, token int64, from history.Time) {
			e := history.Event{Client: client, ID: 1, Kind: history.Acquire, Lock: "kv/counter/1",
				Token: token, Claim: token, Outcome: history.OK}
			in.Ops = append(in.Ops, history.Op{Event: e, Call: at - second, Return: from})
			e.ID, e.Hold, e.Kind = 2, 1, history.Release
			in.Ops = append(in.Ops, history.Op{Event: e, Call: from + holdsOn, Return: from + holdsOn + ms})
		}

		hold("c6.1", 2, at+2*ms)
		hold("c5.1", 1, at+3*ms)
		in.Faults = append(in.Faults, history.Fault{Kind: fault, Group: "lock", Round: 8, Begin: at, Healed: at + ms,
			Victims: []string{"c5"}})
	}
}

func excusedRuns() []wrongRun {
	const (
		lost    = "nothing acknowledged is lost or reordered"
		model   = "a holder's read shows every earlier admitted write"
		loss    = "loss is noticed by the deadline"
		fifo    = "first come, first served"
		reason  = "nobody is refused without a reason"
		session = "nobody loses a lock without a reason"
		both    = "conflicting holders do not overlap"
		dead    = "a dead holder's lock is granted again in time"
	)

	late := func(t *testing.T, in *Input) *history.Op {
		o := find(t, in, "kv/counter/0", history.Lost, 0)
		o.Deadline = o.Call.Add(-time.Second)
		return o
	}

	return []wrongRun{
		{"nothing grows", "while warming up", func(_ *testing.T, in *Input) {
			for i := range in.Samples {
				in.Samples[i].Member.Memory = 40 << 20
			}
			in.Samples = slices.Insert(in.Samples, 0, history.Sample{Uptime: warmUp - time.Second})
		}},
		{lost, "control loses", vanish("control/counter/0", 1)},
		{lost, "as stated", rollBack("kv", "kv/counter/0", 5)},
		{lost, "Redis went back between a read and its transfer", tornTransfer(true, jump{4, -8})},
		{lost, "Redis went back, and no sum has changed", tornTransfer(true)},
		{both, "until the deadline after a restore", restoreAmidHold(2 * second)},
		{both, "until it watches again after a member was cut off", breakAmidCut("m2", 4*second)},
		{model, "as stated", rollBack("kv", "kv/counter/0", 5)},
		{loss, "stood still", func(t *testing.T, in *Input) {
			o := late(t, in)
			stop(in, o.Deadline-second, o.Call-100*ms, "c1")
		}},
		{both, "the news of a grant comes after the claim was revoked", staleGrant(history.Revocation, second)},
		{both, "that news still comes before the successor's grant", func(t *testing.T, in *Input) {
			staleGrant(history.Revocation, second)(t, in)
			in.Ops[len(in.Ops)-2].Return -= 3 * ms / 2
		}},
		{dead, "the only waiter had died before", func(t *testing.T, in *Input) {
			in.TTL = 100 * time.Millisecond
			waiter := find(t, in, "sql/counter/0", history.Acquire, 4)
			waiter.Call = waiter.Return - ms
			request := history.Event{Client: "c5.1", ID: 1, Kind: history.Acquire, Lock: waiter.Lock, Outcome: history.Unknown}
			in.Ops = slices.Insert(in.Ops, 0, history.Op{Event: request, Call: in.Ops[0].Call, Return: history.Never})
		}},
		{loss, "busy machine", func(t *testing.T, in *Input) { late(t, in).Starved = 600 * time.Millisecond }},
		{loss, "starved", func(t *testing.T, in *Input) {
			o := late(t, in)
			in.Faults = append(in.Faults, history.Fault{Kind: "no processor", Group: "cpu", Round: 8, Begin: o.Deadline, Healed: o.Call})
		}},
		{fifo, "stood still", func(t *testing.T, in *Input) {
			a, b := find(t, in, "redis/counter/0", history.Acquire, 1), find(t, in, "redis/counter/0", history.Acquire, 2)
			a.Return = b.Return + ms
			stop(in, a.Call, a.Return, a.Client[:2])
		}},
		{session, "two of three members are cut off", func(_ *testing.T, in *Input) {
			in.Faults = append(in.Faults[:2], oneMember(in.Faults[2], "m1", 3), oneMember(in.Faults[2], "m2", 3))
		}},
		{reason, "broken", func(t *testing.T, in *Input) {
			o := find(t, in, "redis/counter/0", history.Get, 1)
			o.Outcome, o.Reason = history.Refused, history.NotHeld
			in.Faults = append(in.Faults, history.Fault{Kind: "break", Group: "lock", Round: 8,
				Begin: o.Call - ms, Healed: o.Call, Victims: []string{o.Lock},
				Cost: history.Cost{Sessions: true}})
		}},
	}
}

func TestLosses(t *testing.T) {
	in := correctRun()
	vanish("control/counter/0", 1)(t, &in)
	vanish("control/list/0", 1)(t, &in)
	rollBack("kv", "kv/counter/0", 5)(t, &in)

	for _, l := range Losses(in) {
		want := map[string][2]int{"control": {2, 0}, "kv": {0, 1}}[l.Target]
		if got := [2]int{l.Lost, l.Stated}; got != want {
			t.Errorf("%s: %d lost and %d lost as stated, want %v", l.Target, l.Lost, l.Stated, want)
		}
	}
}

// Each operation on a set takes one unit of time. Its token is given.

func added(token int64, at history.Time, outcome history.Outcome) history.Op {
	return setOp(history.Event{Kind: history.Add, Token: token, Value: "x", Outcome: outcome}, at)
}

func deleted(token int64, at history.Time, outcome history.Outcome) history.Op {
	return setOp(history.Event{Kind: history.Delete, Token: token, Value: "x", Outcome: outcome}, at)
}

func listed(token int64, at history.Time, items ...string) history.Op {
	return setOp(history.Event{Kind: history.List, Token: token, Items: items, Outcome: history.OK}, at)
}

func setOp(e history.Event, at history.Time) history.Op {
	e.Client, e.Lock = "c1.1", "kv/set/0"
	o := history.Op{Event: e, Call: at, Return: at}
	if e.Outcome == history.Unknown {
		o.Return = history.Never
	}
	return o
}

func TestSets(t *testing.T) {
	for name, c := range map[string]struct {
		right bool
		ops   []history.Op
	}{
		"added and deleted":      {true, []history.Op{added(1, 1, "ok"), listed(2, 2, "x"), deleted(2, 3, "ok"), listed(3, 4)}},
		"unknown, done late":     {true, []history.Op{added(1, 1, "unknown"), listed(1, 2), listed(2, 3, "x")}},
		"unknown, never done":    {true, []history.Op{added(1, 1, "unknown"), listed(1, 2), listed(2, 3)}},
		"unknown deletion, done": {true, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"), listed(3, 3), listed(4, 4)}},
		"unknown deletion, done late": {true, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"),
			listed(2, 3, "x"), listed(3, 4)}},
		"unknown deletion, not done": {true, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"),
			listed(3, 3, "x"), listed(4, 4, "x")}},
		"deleted again": {true, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"),
			listed(3, 3, "x"), deleted(3, 4, "ok"), listed(4, 5)}},
		"refused deletion":            {true, []history.Op{added(1, 1, "ok"), deleted(1, 2, "refused"), listed(2, 3, "x")}},
		"lost":                        {false, []history.Op{added(1, 1, "ok"), listed(2, 2)}},
		"comes back":                  {false, []history.Op{added(1, 1, "ok"), deleted(1, 2, "ok"), listed(2, 3, "x")}},
		"unknown, seen and lost":      {false, []history.Op{added(1, 1, "unknown"), listed(2, 2, "x"), listed(3, 3)}},
		"unknown, overtaken and done": {false, []history.Op{added(1, 1, "unknown"), listed(2, 2), listed(3, 3, "x")}},
		"unknown deletion, overtaken": {false, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"),
			listed(3, 3, "x"), listed(4, 4)}},
		"unknown deletion, comes back": {false, []history.Op{added(1, 1, "ok"), deleted(2, 2, "unknown"),
			listed(3, 3), listed(4, 4, "x")}},
		"refused deletion had an effect": {false, []history.Op{added(1, 1, "ok"), deleted(1, 2, "refused"), listed(2, 3)}},
		"refused addition had an effect": {false, []history.Op{added(1, 1, "refused"), listed(2, 3, "x")}},
		"read before it was added":       {false, []history.Op{listed(1, 1, "x"), added(2, 2, "ok")}},
	} {
		t.Run(name, func(t *testing.T) {
			r := Run(Input{Ops: c.ops})[0]
			if r.OK() != c.right {
				t.Errorf("right: %t, want %t: %v", r.OK(), c.right, r.Violations)
			}
		})
	}
}

// A rollback from 10 to 20 may lose an element or bring it back, but only until it is over.
func TestSetsAfterARollback(t *testing.T) {
	rollback := history.Fault{Begin: 15, Healed: 20, Cost: history.Cost{Rollback: "kv", Since: 10}}
	add := added(1, 11, "ok")
	for name, c := range map[string]struct {
		right bool
		ops   []history.Op
	}{
		"lost":                   {true, []history.Op{add, listed(1, 12, "x"), listed(2, 21), listed(3, 22)}},
		"kept, and deleted":      {true, []history.Op{add, listed(2, 21, "x"), deleted(2, 22, "ok"), listed(3, 23)}},
		"deletion is lost":       {true, []history.Op{added(1, 1, "ok"), deleted(1, 11, "ok"), listed(1, 12), listed(2, 21, "x")}},
		"unknown deletion, late": {true, []history.Op{add, deleted(1, 12, "unknown"), listed(1, 21, "x"), listed(1, 22)}},
		"kept, and lost later":   {false, []history.Op{add, listed(2, 21, "x"), listed(3, 22)}},
		"lost, and back later":   {false, []history.Op{add, listed(2, 21), listed(3, 22, "x")}},
		"later deletion is lost": {false, []history.Op{add, deleted(2, 21, "ok"), listed(3, 22, "x")}},
	} {
		t.Run(name, func(t *testing.T) {
			r := Run(Input{Ops: c.ops, Faults: []history.Fault{rollback}})[0]
			if r.OK() != c.right {
				t.Errorf("right: %t, want %t: %v", r.OK(), c.right, r.Violations)
			}
		})
	}
}
