//go:build long

package checks

import (
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// exactRun is a correct run with the store's history: c1 and then c2 write to a counter. Their claims
// have the tokens 10 and 11; they write at the revisions 20 and 22, and release at 21 and 23.
func exactRun() Input {
	const lock = "kv/counter/0"
	in := Input{TTL: 15e9, Election: 1e9, Store: &history.Store{}}

	previous := ""
	for i, client := range []string{"c1.1", "c2.1"} {
		at := history.Time(1+i) * second
		token := int64(10 + i)
		written := int64(20 + 2*i)
		add := func(id int, kind history.Kind, when history.Time, revision int64, value, prev string) {
			e := history.Event{Client: client, ID: id, Hold: 1, Kind: kind, Lock: lock, Outcome: history.OK, Value: value, Prev: prev}
			e.Token, e.Claim, e.Deadline, e.Revision = token, token, at+10*second, revision
			in.Ops = append(in.Ops, history.Op{Event: e, Call: when, Return: when + ms, Before: revision - 1})
		}

		value := history.Name(client, 2)
		add(1, history.Acquire, at, written-1, "", "")
		add(2, history.Put, at+100*ms, written, value, previous)
		add(3, history.Release, at+900*ms, written+1, "", "")

		store := in.Store
		store.Writes = append(store.Writes, history.Stored{Lock: lock, Key: "n", Value: value, Revision: written})
		store.Fences = append(store.Fences, history.Fence{Lock: lock, Token: token, Revision: written})
		renewal := history.Renewal{Client: client, Sent: at - 2*ms, Answered: at - ms, Lease: token, TTL: in.TTL}
		store.Renewals = append(store.Renewals, renewal)
		store.Claims = append(store.Claims, history.Claim{Lock: lock, Owner: client, Token: token, Ended: written + 1,
			From: second, Until: at + 901*ms})
		previous = value
	}

	in.Ops[0].Try = true
	return in
}

// A claim is broken at 10 s, and its holder notices at 50 s.
func TestOnlyTheHoldersPostponementExcusesIt(t *testing.T) {
	type pauses = []history.Postponement
	pause := func(client string, began, ended history.Time) history.Postponement {
		return history.Postponement{Client: client, Began: began * second, Ended: ended * second}
	}

	for _, c := range []struct {
		name   string
		pauses pauses
		want   time.Duration
	}{
		{"long after the break", pauses{pause("c1.1", 40, 42)}, 2 * time.Second},
		{"that is repeated", pauses{pause("c1.1", 12, 14), pause("c1.1", 20, 23)}, 5 * time.Second},
		{"of another client", pauses{pause("c2.1", 12, 14)}, 0},
		{"before the break", pauses{pause("c1.1", 7, 9)}, 0},
		{"during the break", pauses{pause("c1.1", 8, 11)}, time.Second},
		{"while the holder notices", pauses{pause("c1.1", 49, 52)}, time.Second},
		{"after the holder has noticed", pauses{pause("c1.1", 51, 54)}, 0},
		{"for longer than documented", pauses{pause("c1.1", 10, 49)}, 30 * time.Second},
	} {
		var r run
		r.Store = &history.Store{Postponements: c.pauses}
		if got := r.postponed("c1.1", 10*second, 50*second); got != c.want {
			t.Errorf("a postponement %s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestALeaseKeepsItsTTL(t *testing.T) {
	for ttl, want := range map[time.Duration]bool{2 * time.Second: true, 0: true, 8 * time.Second: false} {
		var r run
		r.Store = &history.Store{Renewals: []history.Renewal{
			{Lease: 1, TTL: 2 * time.Second},
			{Lease: 2, TTL: 5 * time.Second},
			{Lease: 1, TTL: ttl},
		}}

		var result Result
		checkLeaseTTLs(&r, &result)
		if result.OK() != want {
			t.Errorf("a lease of 2s is renewed for %v: got OK = %v, want %v", ttl, result.OK(), want)
		}
	}
}

// A claim ends at 20 s, and its holder notices at 30 s. Two checks judge that delay.
func TestALateHolderNeedsAPauseThatCoversItsDelay(t *testing.T) {
	for _, c := range []struct {
		name         string
		began, ended history.Time
		want         bool
	}{
		{"a pause for most of the delay", 20 * second, 29 * second, true},
		{"a brief pause at its end", 28 * second, 29 * second, false},
		{"a long pause before the break", 5 * second, 21 * second, false},
	} {
		in := exactRun()
		in.TTL = 2 * time.Second
		in.Ops = in.Ops[:3]
		in.Ops[2].Call, in.Ops[2].Return = 30*second, 30*second+ms
		in.Faults = []history.Fault{{Group: "lock", Begin: 20 * second, Healed: 20 * second, End: 20 * second}}
		in.Store.Claims[0].Until = 20 * second
		in.Store.Postponements = []history.Postponement{{Client: "c1.1", Began: c.began, Ended: c.ended}}
		r := newRun(in)

		var result Result
		checkClaimEnds(r, &result)
		if result.OK() != c.want {
			t.Errorf("%s: got the objections %v; want none: %t", c.name, result.Violations, c.want)
		}

		hold := span{grant: &in.Ops[0], from: second, to: 30 * second}
		if got := r.excusedOverlap(hold, 10*time.Second); got != c.want {
			t.Errorf("%s: the overlap with a successor is excused: %t, want %t", c.name, got, c.want)
		}
	}
}

func TestExactChecks(t *testing.T) {
	const overtaken, deadline, holders, endings, fences, tries, unused, applied = 0, 1, 2, 3, 4, 5, 6, 7 // indexes in exactChecks
	holdsOn := func(in *Input) { in.Ops[2].Call = 2*second + 2*ms }
	lingers := func(in *Input) { in.Store.Claims[1].Until += 3 * second }
	fault := func(in *Input, group string, victims ...string) {
		in.Faults = append(in.Faults, history.Fault{Group: group, Victims: victims, Begin: 1500 * ms, Healed: 1600 * ms, End: 1600 * ms})
	}

	// other adds an operation that belongs to no hold, at the time of the first release.
	other := func(in *Input, kind history.Kind, token int64, outcome history.Outcome) {
		e := history.Event{Client: "c1.1", ID: 9, Kind: kind, Lock: in.Ops[0].Lock, Claim: token, Outcome: outcome, Revision: 21}
		e.Try = kind == history.Acquire
		in.Ops = append(in.Ops, history.Op{Event: e, Call: 1950 * ms, Return: 1951 * ms, Before: 20})
	}

	for _, c := range []struct {
		name   string
		change func(*Input)
		want   []int // the checks that object
	}{
		{"the correct run", func(*Input) {}, nil},
		{"an overlap of a millisecond", holdsOn, []int{overtaken}},
		{"an overlap after the deadline", func(in *Input) {
			holdsOn(in)
			in.Ops[0].Deadline, in.Ops[2].Deadline = 2*second, 2*second
		}, nil},
		{"an overlap after a break", func(in *Input) {
			holdsOn(in)
			other(in, history.Break, 10, history.Unknown)
		}, nil},
		{"an overlap after a break of another claim", func(in *Input) {
			holdsOn(in)
			other(in, history.Break, 9, history.Unknown)
		}, []int{overtaken}},
		{"an overlap after a pause", func(in *Input) {
			holdsOn(in)
			fault(in, "process", "c1")
		}, []int{overtaken}},

		{"a deadline without a margin", func(in *Input) { in.Ops[0].Deadline = 16 * second }, []int{deadline}},
		{"a deadline beyond the granted TTL", func(in *Input) { in.Store.Renewals[0].TTL /= 2 }, []int{deadline}},
		{"a grant after the deadline", func(in *Input) { in.Ops[0].Deadline = second }, []int{deadline}},
		{"a write after the deadline", func(in *Input) { in.Ops[1].Deadline = second }, []int{deadline}},

		{"a grant before the holder has left", func(in *Input) { in.Ops[3].Revision = 20 }, []int{holders}},
		{"a write after the claim has ended", func(in *Input) { in.Ops[1].Before, in.Ops[1].Revision = 21, 21 }, []int{holders}},
		{"a probe with the holder's token", func(in *Input) { other(in, history.Probe, 10, history.OK) }, nil},
		{"a probe with a token that was never issued", func(in *Input) { other(in, history.Probe, 12, history.OK) }, []int{holders}},

		{"an unlock that returns before its claim ends", func(in *Input) { in.Ops[2].Revision = 20 }, []int{endings}},
		{"an unlock of a claim that was gone", func(in *Input) { in.Ops[2].Before = 21 }, []int{endings}},

		{"a break that leaves the fence open", func(in *Input) { other(in, history.Break, 10, history.OK) }, []int{fences}},
		{"a fence that refuses the holder", func(in *Input) { in.Store.Fences[0].Closed = true }, []int{fences}},
		{"a write that leaves the fence", func(in *Input) { in.Store.Fences = in.Store.Fences[:1] }, []int{fences}},
		{"a fence that falls", func(in *Input) { in.Store.Fences[1].Token = 10 }, []int{fences}},

		{"a try that waits", func(in *Input) { in.Ops[0].Call -= 2 * second }, []int{tries}},
		{"a try that sees a released claim", func(in *Input) { other(in, history.Acquire, 10, history.Failed) }, []int{tries}},

		{"a claim that outlasts its release", lingers, []int{unused}},
		{"the same after its owner's fault", func(in *Input) {
			lingers(in)
			fault(in, "network", "c2")
		}, nil},
		{"the same after another client's fault", func(in *Input) {
			lingers(in)
			fault(in, "network", "c1")
		}, []int{unused}},

		{"a write that is applied again", func(in *Input) { in.Store.Writes = append(in.Store.Writes, in.Store.Writes[0]) },
			[]int{applied}},
		{"a refused write that is applied", func(in *Input) { in.Ops[4].Outcome = history.Refused }, []int{applied}},
		{"an acknowledged write that is not", func(in *Input) { in.Store.Writes = in.Store.Writes[:1] }, []int{applied}},
		{"a write over a value that was not read", func(in *Input) { in.Ops[4].Prev = "" }, []int{applied}},
	} {
		in := exactRun()
		c.change(&in)
		slices.SortStableFunc(in.Ops, compareCalls)

		for i, check := range exactChecks() {
			want := slices.Contains(c.want, i)
			if got := check.do(newRun(in)); got.OK() == want {
				t.Errorf("%s: %q has the objections %v; want some: %t", c.name, check.name, got.Violations, want)
			}
		}
	}
}

func TestOnlyASuccessfulJobWaitsForRoom(t *testing.T) {
	claim := history.Claim{Lock: "kv/job/0", Owner: "c1.1", Token: 10}
	full := history.Fault{Kind: history.FullStore, Begin: second, Healed: 5 * second, End: 5 * second}

	for outcome, want := range map[history.Outcome]bool{history.OK: true, history.Failed: false} {
		job := history.Event{Client: claim.Owner, Kind: history.Run, Lock: claim.Lock, Token: claim.Token, Outcome: outcome}
		r := newRun(Input{TTL: 15e9, Election: 1e9, Ops: []history.Op{{Event: job}}, Faults: []history.Fault{full}})

		var result Result
		r.checkIdle(&result, claim, 0, 6*second)
		if result.OK() != want {
			t.Errorf("a run with the outcome %v: got the objections %v; want none: %t", outcome, result.Violations, want)
		}
	}
}
