package checks

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/fencelock/fencelock/test/chaos/history"
)

// exact returns the checks that need a simulation: the store's own history, and times in which
// computing does not count. They have no tolerance.
func exact() []check {
	return []check{
		{"nobody is overtaken before its deadline", "while a holder trusts its lock, nobody else does, and no more than the limit " +
			"trust a permit, unless the claim was broken by hand", overtaken, anyGranted},
		{"only the first in the queue is granted a lock", "the claim of every exclusive grant was, at some revision, " +
			"the oldest in its queue", firstInQueue, anyGranted},
		{"no claim blocks a queue in vain", "the first claim of a queue is in use, or gone, within 2.5 s, " +
			"once the faults of its owner and of the members have worn off", unused, anyGranted},
		{"each write is applied as its writer was told", "an acknowledged write is applied once, a refused one never, " +
			"and each replaces the value that its writer had read", appliedOnce, fencedData},
	}
}

// trusted returns the times in which the holders of a lock relied on it, in grant order. Of a
// holder that was killed, only the first deadline is known.
func (l *lock) trusted(last map[string]history.Time) []span {
	spans := l.spans(last)
	for i, s := range spans {
		deadline := s.grant.Deadline
		if end := cmp.Or(l.ends[holdOf(s.grant)], l.given[holdOf(s.grant)]); end != nil {
			deadline = max(deadline, end.Deadline)
		}
		spans[i].to = min(s.to, deadline)
	}
	return slices.DeleteFunc(spans, func(s span) bool { return s.to <= s.from })
}

// broken reports whether somebody tried to break a claim of the holder before the given time.
func (r *run) broken(grant *op, before history.Time) bool {
	return r.during(grant.Call, before, func(f *history.Fault) bool {
		return f.Group == "lock" && victim(f, grant.Client) && slices.Contains(f.Victims, grant.Lock)
	})
}

func overtaken(r *run, result *Result) {
	last := r.lastActivity()
	for _, l := range r.locks {
		var earlier []span
		for _, s := range l.trusted(last) {
			result.Counted++
			earlier = slices.DeleteFunc(earlier, func(e span) bool { return e.to <= s.from || r.broken(e.grant, s.from) })
			if r.broken(s.grant, s.from) { // the news of its grant may have taken longer than the break
				continue
			}
			rivals, allowed := earlier, 0
			switch s.grant.Mode {
			case history.Permit:
				allowed = history.Permits - 1
			case history.Shared:
				rivals = slices.DeleteFunc(slices.Clone(earlier), func(e span) bool { return shared(e.grant) })
			}
			if len(rivals) > allowed {
				e := rivals[0]
				result.violate(s.from, l.name, "%s was granted token %d while %s trusted token %d for another %s",
					s.grant.Name(), s.grant.Token, e.grant.Name(), e.grant.Token, seconds(e.to.Sub(s.from)))
			}
			earlier = append(earlier, s)
		}
	}
}

func firstInQueue(r *run, result *Result) {
	for _, l := range r.locks {
		first := map[int64]bool{} // by token
		var cleared int64         // the revision at which all claims so far had ended
		for _, c := range r.Store.Claims {
			if c.Lock == l.name {
				ended := cmp.Or(c.Ended, math.MaxInt64)
				first[c.Token] = !c.Shared && cleared < ended
				cleared = max(cleared, ended)
			}
		}
		for _, o := range only(l.grants, func(o *op) bool { return !shared(o) }) {
			result.Counted++
			if !first[o.Token] {
				result.violate(o.Return, l.name, "%s was granted token %d, but no such claim was ever first in the queue",
					o.Name(), o.Token)
			}
		}
	}
}

// idling is how long a claim may be first without a grant: an Update has none, and may think for 1.5 s.
const idling = 2500 * time.Millisecond

// unused finds waiters that were not woken, and claims that were not removed.
func unused(r *run, result *Result) {
	turn := map[int64]history.Time{}     // by token: when its claims were first in all their queues
	cleared := map[string]history.Time{} // by lock: when all claims so far had ended
	for _, c := range r.Store.Claims {
		turn[c.Token] = max(turn[c.Token], cleared[c.Lock], c.From)
		cleared[c.Lock] = max(cleared[c.Lock], c.Until)
	}
	last := r.lastActivity()
	for _, l := range r.locks {
		spans := l.spans(last)
		for _, c := range r.Store.Claims {
			if c.Lock != l.name || c.Until == history.Never { // another check reports a claim that never ends
				continue
			}
			result.Counted++
			from := turn[c.Token]
			for _, s := range spans {
				if s.grant.Token == c.Token || c.Shared && shared(s.grant) && s.grant.Client == c.Owner && s.to > from && s.from < c.Until {
					r.checkIdle(result, c, from, s.from)
					from = max(from, s.to)
				}
			}
			r.checkIdle(result, c, from, c.Until)
		}
	}
}

// checkIdle examines a time in which a claim was first in its queue, and nobody used it.
func (r *run) checkIdle(result *Result, c history.Claim, from, to history.Time) {
	limit := idling
	if c.Hold { // its acquisition may have been withdrawn before it arrived
		limit += r.TTL + r.Election
	}
	for i := range r.Faults {
		f := &r.Faults[i]
		if f.Begin > from.Add(limit) {
			break
		}
		if strikesMembers(f) || victim(f, c.Owner) {
			// Then there may be an election, and a lease may have to expire.
			from = max(from, f.End.Add(3*r.Election+r.TTL))
		}
	}
	if to.Sub(from) > limit {
		result.violate(from, c.Lock, "claim %d of %s was first in the queue and unused for %s", c.Token, c.Owner, seconds(to.Sub(from)))
	}
}

func appliedOnce(r *run, result *Result) {
	applied := map[string]bool{}
	current := map[[2]string]string{} // by lock and key
	for _, s := range r.Store.Writes {
		result.Counted++
		w, at := r.values[s.Value], [2]string{s.Lock, s.Key}
		switch {
		case w == nil:
			result.violate(0, s.Lock, "revision %d stored %q, which nobody wrote", s.Revision, s.Value)
		case applied[s.Value]:
			result.violate(w.Call, s.Lock, "%s was applied again, at revision %d", w.Name(), s.Revision)
		case withoutEffect(w):
			result.violate(w.Return, s.Lock, "%s was applied at revision %d, but its writer was told: %s", w.Name(), s.Revision, w.Reason)
		case w.Prev != current[at]:
			result.violate(w.Call, s.Lock, "%s had read %q, and replaced %q at revision %d", w.Name(), w.Prev, current[at], s.Revision)
		}
		applied[s.Value], current[at] = true, s.Value
	}
	for i := range r.Ops {
		if o := &r.Ops[i]; r.values[o.Value] == o && acknowledged(o) && !applied[o.Value] {
			result.violate(o.Return, o.Lock, "%s was acknowledged, and never applied", o.Name())
		}
	}
}
