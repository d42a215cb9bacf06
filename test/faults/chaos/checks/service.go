package checks

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// operationTimeout is how long a holder waits for an answer before it releases the lock.
const operationTimeout = 5 * time.Second

func checkRecovery(r *run, result *Result) {
	checkAnyLockRecovers(r, result)
	for i := range r.Faults {
		if f := &r.Faults[i]; r.alone(f) {
			checkEveryLockRecovers(r, f, result)
		}
	}
}

// checkEveryLockRecovers examines each lock that a client was waiting for when the fault was healed.
func checkEveryLockRecovers(r *run, f *history.Fault, result *Result) {
	limit := f.Healed.Add(f.Cost.Service + operationTimeout)
	for _, l := range r.timed {
		waited := slices.ContainsFunc(l.acquires, func(o *op) bool {
			return o.Call <= f.Healed && o.Return > f.Healed &&
				(acknowledged(o) || (o.Return > limit && o.Return != history.Never))
		})
		if !waited {
			continue
		}

		result.Counted++
		next := history.Never
		for _, o := range l.grants {
			if o.Return > f.Healed {
				next = min(next, o.Return)
			}
		}
		if next > limit {
			result.violate(f.Healed, l.name, "after %q was healed, a client was waiting, and %s", f.Kind, describeRegrant(next, f.Healed))
		}
	}
}

func checkAnyLockRecovers(r *run, result *Result) {
	var grants, asked []*op
	for _, l := range r.timed {
		grants = append(grants, l.grants...)
		asked = append(asked, l.acquires...)
	}
	slices.SortFunc(grants, byReturn)
	slices.SortFunc(asked, byCall)

	latest := make([]history.Time, len(asked)) // the latest return of the requests so far
	for i, o := range asked {
		latest[i] = max(o.Return, latest[max(0, i-1)])
	}

	for i := range r.Faults {
		f := &r.Faults[i]
		limit := f.Healed.Add(f.Cost.Service)
		before := search(asked, func(o *op) bool { return o.Call > f.Healed })
		if !r.alone(f) || before == 0 || latest[before-1] <= f.Begin { // nobody requested a lock, or was waiting
			continue
		}

		result.Counted++
		next := search(grants, func(o *op) bool { return o.Return >= f.Begin })
		if next == len(grants) {
			result.violate(f.Begin, "", "after %q no lock was ever granted again", f.Kind)
		} else if at := grants[next].Return; at > limit {
			result.violate(f.Begin, "", "after %q, healed %s after it began, the next grant took another %s; the stated limit is %s",
				f.Kind, seconds(f.Healed.Sub(f.Begin)), seconds(at.Sub(f.Healed)), seconds(f.Cost.Service))
		}
	}
}

const (
	// stuckTimeout is how long a lock may go without a grant while a client is waiting for
	// it. A holder may be busy for as long: some operations take 5 s to fail.
	stuckTimeout = 15 * time.Second
	// minOtherGrants is how many grants of other locks prove that there was service.
	minOtherGrants = 20
)

// between counts the operations that returned in the interval. ops is sorted by return
// time.
func between(ops []*op, from, to history.Time) int {
	return search(ops, func(o *op) bool { return o.Return > to }) - search(ops, func(o *op) bool { return o.Return > from })
}

func checkStuckLocks(r *run, result *Result) {
	var all []*op
	for _, l := range r.locks {
		all = append(all, l.grants...)
	}
	slices.SortFunc(all, byReturn)

	for _, l := range r.timed {
		// A call that takes several locks returns only after its last one, so its steps count as grants too.
		own := slices.SortedFunc(slices.Values(slices.Concat(l.grants, filter(l.waits, acknowledged))), byReturn)
		var reported history.Time // end of the last reported violation
		for _, o := range l.acquires {
			result.Counted++
			from := r.afterSlowDisks(o.Call)
			end := from.Add(stuckTimeout)
			if o.Return < end || o.Return == history.Never || from < reported ||
				between(own, from, end) > 0 || between(all, from, end) < minOtherGrants {
				continue
			}

			reported = end
			result.violate(from, l.name, "%s waited, and for %s nobody was granted the lock, while others were granted %d times",
				o.Name(), seconds(stuckTimeout), between(all, from, end))
		}
	}
}

// afterSlowDisks returns when stuckTimeout starts to run for a wait that began at from. While the members' disks are
// throttled, each operation takes seconds, so a healthy holder can be busy for longer than that.
func (r *run) afterSlowDisks(from history.Time) history.Time {
	for i := range r.Faults {
		if f := &r.Faults[i]; f.Group == "slow" && f.Begin < from.Add(stuckTimeout) {
			from = max(from, f.Healed)
		}
	}
	return from
}

// handover is how long a dead holder's lock may take beyond its TTL and an election.
const handover = 1500 * time.Millisecond

// anyDead reports whether a holder was killed, and its lock went to a client that was already waiting.
// Other deaths may show nothing: the waiters may have been killed too, or may have given up.
func anyDead(r *run) bool {
	for _, f := range r.isolatedKills() {
		if r.nextFaultAt(f) <= f.Begin.Add(r.regrantBound()) {
			continue
		}

		inherited := func(o *op) bool {
			return o.Call < f.Begin && o.Return > f.Begin && acknowledged(o) && !victim(f, o.Client)
		}
		for _, g := range r.dead(f) {
			if slices.ContainsFunc(r.byName[g.Lock].waits, inherited) {
				return true
			}
		}
	}
	return false
}

func (r *run) regrantBound() time.Duration { return r.TTL + r.Election + handover }

// isolatedKills returns the faults that killed clients while no other fault was active, and
// after traffic was served again.
func (r *run) isolatedKills() []*history.Fault {
	var some []*history.Fault
	for i := range r.Faults {
		f := &r.Faults[i]
		before := slices.ContainsFunc(r.Faults[:i], func(o history.Fault) bool { return max(o.Healed, o.End) >= f.Begin })
		if kills(f) && !before {
			some = append(some, f)
		}
	}
	return some
}

// nextFaultAt returns the time at which the next fault begins.
func (r *run) nextFaultAt(f *history.Fault) history.Time {
	for i := range r.Faults {
		if o := &r.Faults[i]; o != f && o.Begin >= f.Begin {
			return o.Begin
		}
	}
	return history.Never
}

func checkRegrants(r *run, result *Result) {
	last := r.lastActivity()
	for _, f := range r.isolatedKills() {
		limit, quiet := f.Begin.Add(r.regrantBound()), r.nextFaultAt(f)
		for _, g := range r.dead(f) {
			l := r.byName[g.Lock]
			at, wanted := l.next(f, r.killedLives(f), limit, last)
			if !wanted || (at > quiet && limit > quiet) { // the other fault may be the reason
				continue
			}

			result.Counted++
			if at > limit {
				result.violate(f.Begin, l.name, "%s was killed while holding the lock (token %d), and %s",
					g.Client, g.Token, describeRegrant(at, f.Begin))
			}
		}
	}
}

func describeRegrant(at, begin history.Time) string {
	if at == history.Never {
		return "it was never granted again"
	}
	return "the next grant came only " + seconds(at.Sub(begin)) + " later"
}

// killedLives returns the processes that a fault has killed, such as c1.1. The client may then start again as c1.2.
func (r *run) killedLives(f *history.Fault) []string {
	last := map[string]string{} // the latest life of each victim
	for i := range r.Ops {
		if o := &r.Ops[i]; o.Kind == history.Acquire && o.Call <= f.Begin && victim(f, o.Client) {
			name, _, _ := strings.Cut(o.Client, ".")
			last[name] = o.Client
		}
	}
	return slices.Collect(maps.Values(last))
}

// dead returns the grants that were held when a fault killed their clients.
func (r *run) dead(f *history.Fault) []*op {
	lives := r.killedLives(f)

	var dead []*op
	for _, l := range r.timed {
		dead = append(dead, filter(l.grants, func(o *op) bool {
			end := l.ends[holdOf(o)]
			return o.Return <= f.Begin && !shared(o) && slices.Contains(lives, o.Client) &&
				l.releases[holdOf(o)] == nil && (end == nil || end.Call > f.Begin)
		})...)
	}
	return dead
}

// next returns when a living process was granted the lock, if it had a waiter throughout. A request that
// never returned has waited until its client last recorded something.
func (l *lock) next(f *history.Fault, killed []string, limit history.Time, last map[string]history.Time) (at history.Time, wanted bool) {
	at = history.Never
	for _, o := range l.waits {
		if o.Return <= f.Begin || slices.Contains(killed, o.Client) {
			continue
		}
		if acknowledged(o) {
			at = min(at, o.Return)
		}
		wanted = wanted || (o.Call < f.Begin && (acknowledged(o) || min(o.Return, last[o.Client]) > limit))
	}
	return at, wanted
}

func checkAgreement(r *run, result *Result) {
	for _, m := range r.End.Members {
		result.Counted++
		if first := r.End.Members[0]; m.Hash != first.Hash || m.Revision != first.Revision {
			result.violate(0, "", "%s has hash %08x at revision %d, %s %08x at %d",
				m.Name, m.Hash, m.Revision, first.Name, first.Hash, first.Revision)
		}
	}
}

// These limits bound how many more resources may be open at the end than at the start. A client must match exactly,
// except for descriptors that its runtime opens lazily. A member's connections and log
// files vary: runs of several minutes measured up to 10 extra files and 15 goroutines.
const (
	clientFiles      = 2
	memberFiles      = 15
	memberGoroutines = 40
)

func checkLeftovers(r *run, result *Result) {
	for _, o := range r.leaks {
		result.Counted++
		if o.Goroutines > 0 || o.Files > clientFiles {
			result.violate(o.Return, "", "%s leaked %d goroutines and %d files", o.Client, o.Goroutines, o.Files)
		}
	}

	result.Counted += len(r.End.Members)
	for _, left := range LeftOver(r.Start, r.End) {
		result.violate(0, "", "%s", left)
	}

	files, goroutines := 0, 0
	for i, m := range r.End.Members[:min(len(r.End.Members), len(r.Start.Members))] {
		before := r.Start.Members[i]
		files, goroutines = max(files, m.Files-before.Files), max(goroutines, m.Goroutines-before.Goroutines)
	}
	result.Note = fmt.Sprintf("members have at most %d extra files and %d extra goroutines", files, goroutines)
}

// LeftOver returns what the cluster still has at the end and did not have at the start,
// one sentence per item. Most of it goes away by itself, and a run waits for that.
func LeftOver(start, end history.Facts) []string {
	var left []string
	for _, key := range end.Claims {
		left = append(left, fmt.Sprintf("leftover claim %s", key))
	}
	if end.Leases != 0 {
		left = append(left, fmt.Sprintf("leftover leases: %d", end.Leases))
	}

	for i, m := range end.Members[:min(len(end.Members), len(start.Members))] { // none if the run was aborted
		before := start.Members[i]
		if m.Files > before.Files+memberFiles || m.Goroutines > before.Goroutines+memberGoroutines {
			left = append(left, fmt.Sprintf("%s has %d files and %d goroutines, but started with %d and %d",
				m.Name, m.Files, m.Goroutines, before.Files, before.Goroutines))
		}
	}
	return left
}
