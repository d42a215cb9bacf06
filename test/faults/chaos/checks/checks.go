// Package checks decides whether a run's history is correct. It consists of pure
// functions over what clients requested and were told, the faults, and the final state.
// To stay independent of the product, it uses none of the product's code.
//
// Each check excuses only the cost that a fault stated before the run. A check that
// examined nothing fails, unless the run had nothing for it to examine.
// README.md lists the excuses, and the tests plant a violation just outside each.
package checks

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Input is a recorded run.
type Input struct {
	Ops        []history.Op // in call order, as history.Read returns them
	Faults     []history.Fault
	Samples    []history.Sample // one after each round of faults
	Start, End history.Facts    // before the first client started; after the last one exited
	TTL        time.Duration    // the longest TTL of the clients' sessions
	Election   time.Duration    // the members' longest election timeout
	Drift      float64          // the fraction by which the members' fastest clock runs fast

	// Idle adds the check of idle.go. A simulation has no idle holders.
	Idle    []history.IdleHold
	IdleTTL time.Duration

	// Store is known only in a simulation, whose times are exact, too. It adds the checks of exact.go.
	Store *history.Store
}

// Result is the result of one check.
type Result struct {
	Name       string
	What       string // the promise, in words
	Counted    int    // how many things were examined
	Wrong      int    // how many violations there were; Violations has the first ones
	Violations []Violation
	Note       string
}

// OK reports whether the promise was kept.
func (r Result) OK() bool { return r.Wrong == 0 }

// Violation is one case in which the promise was broken.
type Violation struct {
	Text string
	At   history.Time
	Lock string // empty if the violation concerns no particular lock
}

func commonChecks() []check {
	return []check{
		{"nothing acknowledged is lost or reordered", "behind a fence, every acknowledged write is part of what the last reader finds, " +
			"in token order, every read shows everything acknowledged before it, and the sum of a bank never changes",
			checkLostWrites, fencedData},
		{"tokens rise in grant order", "a client that requests a lock after another was granted it gets a higher token, " +
			"across restores too, and no token of a lock is granted twice", checkTokens, nil},
		{"no operation admitted below an admitted token", "once a guard has admitted a token, for a read or a write, " +
			"it admits nothing with a lower one; after a restore, nothing with a token from before it", checkFences, fencedData},
		{"a holder's read shows every earlier admitted write", "there is an order of all operations on each fenced register and list " +
			"in which every read is correct (porcupine)", checkModels, fencedRegister},
		{"refused operations had no effect", "a write that a fence refused, or that failed before it was sent, " +
			"is never seen by a reader and never replaced by a writer", checkRefusedWrites, anyWithoutEffect},
		{"loss is noticed by the deadline", "a holder is told of its loss within 500 ms of its deadline (3 s under CPU starvation), " +
			"unless it is paused; its own handle admits nothing afterwards", checkDeadlines, anyLost},
		{"conflicting holders do not overlap", "a holder releases its lock, or is told of its loss, at most 500 ms after the next one " +
			"is granted it (3 s under CPU starvation), unless it is paused, " +
			"or a fault has deleted its claim", checkOverlaps, anyGranted},
		{"unlock succeeds only if the lock was still held", "when a successful unlock is sent, " +
			"no conflicting waiter behind the holder has been granted the lock yet", checkUnlocks, anyGranted},
		{"nobody loses a lock without a reason", "a client loses a lock only within TTL + 3 s of a fault that may cost sessions, " +
			"two simultaneous member faults, or a fault aimed at that client; " +
			"one hold in a hundred may be lost because no member answered in time", checkSessions, anyLost},
		{"a dead holder's lock is granted again in time", "a lock whose holder was killed is granted to a waiter " +
			"within TTL + election + 1.5 s, if no other fault is active", checkRegrants, anyDead},
		{"service recovers in time", "after a single fault, some lock is granted within the fault's stated time, " +
			"and every lock with a waiter at most 5 s later", checkRecovery, anyAlone},
		{"no lock is stuck", "a lock with a waiter is granted within 15 s, if other locks are being granted and no disk is throttled",
			checkStuckLocks, anyTimed},
		{"first come, first served", "exclusive grants of a lock come in token order, which is queue order", checkGrantOrder, nil},
		{"nobody is refused without a reason", "a refused client was overtaken by a higher token, had lost or released its claim, " +
			"was paused, or was a fault's victim; only victims lose a claim before its deadline", checkRefusalReasons, anyRefused},
		{"a request has one outcome", "while its ID is remembered, every attempt gets the same result, " +
			"and only the transfer of that result is applied", checkRequests, anyRequest},
		{"members agree", "at the end every member has the same keys, compared by hash at one revision", checkAgreement, nil},
		{"nothing is left over", "at the end no claims or leases remain, clients have no extra goroutines " +
			"and at most 2 extra files, and members have at most 15 extra files and 40 extra goroutines", checkLeftovers, nil},
		{"nothing grows", "once no process has been restarted for an hour, memory rises by at most 1 MB, open files by 2, " +
			"goroutines by 5, and the median time of a write by half", checkGrowth, anyWarm},
	}
}

func (r *run) any(match func(*lock) bool) bool { return slices.ContainsFunc(r.locks, match) }

func anyTimed(r *run) bool   { return len(r.timed) > 0 }
func anyGranted(r *run) bool { return r.any(func(l *lock) bool { return len(l.granted) > 0 }) }
func anyLost(r *run) bool    { return r.any(func(l *lock) bool { return len(l.lost) > 0 }) }

func fencedData(r *run) bool {
	return r.any(func(l *lock) bool { return l.fenced() && len(l.data) > 0 })
}

func fencedRegister(r *run) bool {
	return r.any(func(l *lock) bool { return l.fenced() && l.workload != "set" && len(l.data) > 0 })
}

func anyWithoutEffect(r *run) bool {
	return r.any(func(l *lock) bool {
		return slices.ContainsFunc(l.data, func(o *op) bool { return withoutEffect(o) && o.Write() })
	})
}

func anyRefused(r *run) bool {
	return anyLost(r) || r.any(func(l *lock) bool { return slices.ContainsFunc(l.data, refusal) })
}

func anyAlone(r *run) bool {
	return anyTimed(r) && slices.ContainsFunc(r.Faults, func(f history.Fault) bool { return r.alone(&f) })
}

// SawNothing is the violation reported when a check unexpectedly finds nothing to examine.
const SawNothing = "saw nothing"

// maxViolations is how many violations a Result keeps.
const maxViolations = 50

func (r *Result) violate(at history.Time, lock, format string, args ...any) {
	r.Wrong++
	if len(r.Violations) < maxViolations {
		r.Violations = append(r.Violations, Violation{Text: fmt.Sprintf(format, args...), At: at, Lock: lock})
	}
}

// check is one promise. possible reports whether the run had anything for it to examine;
// nil means always.
type check struct {
	name, what string
	examine    func(*run, *Result)
	possible   func(*run) bool
}

// Run runs all checks.
func Run(in Input) []Result {
	r := newRun(in)
	var results []Result

	checks := commonChecks()
	if in.Store != nil {
		// These two checks treat any gap between grants as a failure, but an Update or a long term of office causes such gaps.
		// The exact checks, which know every claim, take their place.
		checks = slices.DeleteFunc(checks, func(c check) bool {
			return c.name == "service recovers in time" || c.name == "no lock is stuck"
		})
		checks = append(checks, exactChecks()...)
	}
	if len(in.Idle) > 0 {
		checks = append(checks, idleCheck())
	}

	for _, c := range checks {
		results = append(results, c.do(r))
	}
	return results
}

func (c check) do(r *run) Result {
	result := Result{Name: c.name, What: c.what}
	c.examine(r, &result)

	if result.Counted == 0 && result.Wrong == 0 {
		if c.possible == nil || c.possible(r) {
			result.violate(0, "", SawNothing)
		} else {
			result.Note = "nothing to check in this run"
		}
	}
	return result
}

type op = history.Op

// run is the input, indexed by lock.
type run struct {
	Input
	locks   []*lock
	timed   []*lock // the locks that are [history.Timed]
	byName  map[string]*lock
	leaks   []*op
	breaks  []*op                     // the Break operations on all locks
	steps   []*op                     // the Step operations on all locks
	workers []*op                     // the Work operations
	values  map[string]*op            // the write that stored an identity
	leases  map[history.ClaimID]int64 // the lease of each claim; known only in a simulation
}

// lock holds the operations under one lock. Each slice is in call order.
type lock struct {
	name, target, workload string

	acquires               []*op // all attempts
	grants                 []*op // the attempts that are known to have succeeded
	waits                  []*op // the attempts too, but with the lock's Step for a call that takes several locks
	lost, data             []*op
	breaks, probes, audits []*op
	ticks, runs            []*op // the calls of Once, and the calls of the job's function
	requests               []*op // the attempts whose IDs belong to the lock
	failures               []*op // the failures of a partition's function

	granted  map[hold]*op // the Acquire of a hold
	ends     map[hold]*op // the first Lost of a hold
	releases map[hold]*op // the Release of a hold

	// alive is the last moment at which a hold's claim is known to have existed, because an operation on Lock.KV was
	// admitted. The fences of other targets only compare tokens, so they prove nothing about the claim.
	alive map[hold]history.Time
}

// hold is one acquisition by one client.
type hold struct {
	client string
	id     int
}

func (l *lock) fenced() bool { return l.target != history.Control }

// holdOf returns the hold that an operation belongs to, or that it began.
func holdOf(o *op) hold {
	if o.Kind == history.Acquire {
		return hold{o.Client, o.ID}
	}
	return hold{o.Client, o.Hold}
}

func newRun(in Input) *run {
	r := &run{Input: in, byName: map[string]*lock{}, values: map[string]*op{}, leases: map[history.ClaimID]int64{}}
	if !slices.IsSortedFunc(in.Ops, compareCalls) {
		r.Ops = slices.SortedStableFunc(slices.Values(in.Ops), compareCalls)
	}
	r.Faults = slices.SortedStableFunc(slices.Values(in.Faults), func(a, b history.Fault) int { return cmp.Compare(a.Begin, b.Begin) })

	for i := range r.Ops {
		o := &r.Ops[i]
		if o.Kind == history.Leaks {
			r.leaks = append(r.leaks, o)
			continue
		}
		if o.Kind == history.Work {
			r.workers = append(r.workers, o)
			continue
		}

		if o.Kind == history.Break {
			r.breaks = append(r.breaks, o)
		}
		if o.Kind == history.Step {
			r.steps = append(r.steps, o)
		}
		if o.Value != "" && o.Write() && o.Kind != history.Delete {
			r.values[o.Value] = o
		}

		l := r.byName[o.Lock]
		if l == nil {
			l = &lock{name: o.Lock, target: history.Target(o.Lock), workload: history.Workload(o.Lock),
				granted: map[hold]*op{}, ends: map[hold]*op{}, releases: map[hold]*op{}, alive: map[hold]history.Time{}}
			r.byName[o.Lock] = l
			r.locks = append(r.locks, l)
		}
		l.add(o)
	}

	if in.Store != nil {
		for _, c := range in.Store.Claims {
			r.leases[history.ClaimID{Lock: c.Lock, Token: c.Token}] = c.Lease
		}
	}

	slices.SortFunc(r.locks, func(a, b *lock) int { return strings.Compare(a.name, b.name) })
	r.timed = slices.DeleteFunc(slices.Clone(r.locks), func(l *lock) bool { return !history.Timed(l.name) })
	return r
}

func (l *lock) add(o *op) {
	switch {
	case o.Kind == history.Acquire:
		l.acquires = append(l.acquires, o)
		if o.Mode != history.All {
			l.waits = append(l.waits, o)
		}
		if o.Outcome == history.OK {
			l.grants = append(l.grants, o)
			l.granted[holdOf(o)] = o
		}
	case o.Kind == history.Step:
		l.waits = append(l.waits, o)
	case o.Kind == history.Lost:
		l.lost = append(l.lost, o)
		if l.ends[holdOf(o)] == nil {
			l.ends[holdOf(o)] = o
		}
	case o.Kind == history.Release:
		l.releases[holdOf(o)] = o
	case o.Kind == history.Break:
		l.breaks = append(l.breaks, o)
	case o.Kind == history.Probe:
		l.probes = append(l.probes, o)
	case o.Kind == history.Audit:
		l.audits = append(l.audits, o)
	case o.Kind == history.Request:
		l.requests = append(l.requests, o)
	case o.Kind == history.Once:
		l.ticks = append(l.ticks, o)
	case o.Kind == history.Run:
		l.runs = append(l.runs, o)
	case o.Kind == history.Fail:
		l.failures = append(l.failures, o)
	case o.Data():
		l.data = append(l.data, o)
		if l.target == "kv" && ownHandle(o) && !o.HTTP && acknowledged(o) {
			l.alive[holdOf(o)] = o.Call
		}
	}
}

func compareCalls(a, b op) int { return cmp.Compare(a.Call, b.Call) }

func byCall(a, b *op) int { return cmp.Compare(a.Call, b.Call) }

func byReturn(a, b *op) int { return cmp.Compare(a.Return, b.Return) }

func byToken(a, b *op) int {
	return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Return, b.Return))
}

func filter(ops []*op, keep func(*op) bool) []*op {
	return slices.DeleteFunc(slices.Clone(ops), func(o *op) bool { return !keep(o) })
}

// search returns the index of the first operation for which after returns true. It must
// be true for all later ones.
func search(ops []*op, after func(*op) bool) int {
	return sort.Search(len(ops), func(i int) bool { return after(ops[i]) })
}

func acknowledged(o *op) bool { return o.Outcome == history.OK }

// ownHandle reports whether the operation is by an exclusive holder that uses its lock's handle, and not a bare sequencer.
func ownHandle(o *op) bool { return o.Mode == history.Exclusive || o.Mode == history.All }

// shared reports whether the operation is by a holder that excludes no other of its kind, and
// so has no fencing token.
func shared(o *op) bool { return o.Mode == history.Shared || o.Mode == history.Permit }

func seconds(d time.Duration) string { return d.Round(time.Millisecond).String() }
