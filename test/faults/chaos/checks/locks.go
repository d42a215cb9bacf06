package checks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// span is the time in which a client considered itself the holder.
type span struct {
	grant    *op
	from, to history.Time
}

func checkOverlaps(r *run, result *Result) {
	last := r.lastActivity()
	for _, l := range r.locks {
		var earlier []span // the spans that may not have ended yet
		for _, s := range l.spans(last) {
			result.Counted++
			earlier = slices.DeleteFunc(earlier, func(e span) bool { return e.to <= s.from })
			others := 0 // the holders that stand in its way, unless there are enough permits
			for _, e := range earlier {
				late := e.to.Sub(s.from)
				bothRead := shared(e.grant) && s.grant.Mode == history.Shared
				if bothRead || late <= noticeDelay || r.excusedOverlap(e, late) || r.grantArrivedLate(s, e) {
					continue
				}

				others++
				if others >= history.Permits(l.name) {
					result.violate(s.from, l.name, "%s was granted token %d, but %s, granted token %d, held on for %s",
						s.grant.Name(), s.grant.Token, e.grant.Name(), e.grant.Token, seconds(late))
				}
			}
			earlier = append(earlier, s)
		}
	}
}

func (r *run) lastActivity() map[string]history.Time {
	last := map[string]history.Time{}
	for i := range r.Ops {
		o := &r.Ops[i]
		last[o.Client] = max(last[o.Client], o.Call)
		if o.Return != history.Never {
			last[o.Client] = max(last[o.Client], o.Return)
		}
	}
	return last
}

// spans returns a lock's holds, in grant order. A hold without an end lasts until its
// client last recorded something.
func (l *lock) spans(last map[string]history.Time) []span {
	var all []span
	for _, o := range l.grants {
		s := span{grant: o, from: o.Return, to: last[o.Client]}
		for _, end := range []*op{l.ends[holdOf(o)], l.releases[holdOf(o)]} {
			if end != nil {
				s.to = min(s.to, end.Call)
			}
		}
		all = append(all, s)
	}

	slices.SortFunc(all, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	return all
}

// excusedOverlap reports whether a fault explains why a holder took so long to learn
// that it had a successor. If its claim was deleted, it must know by its deadline. If its network or a member's
// has failed since then, it may have gone on renewing its session before it watched its claim again.
func (r *run) excusedOverlap(s span, late time.Duration) bool {
	cutsWatch := func(f *history.Fault) bool {
		return f.Group == "network" && (victim(f, s.grant.Client) || hitsMembers(f))
	}
	overtaken := s.to.Add(-late)

	allowed := noticeDelay
	if r.deprived(s.grant, overtaken) {
		allowed += r.TTL + r.postponed(s.grant.Client, overtaken, s.to)
		if r.during(overtaken, s.to, cutsWatch) {
			allowed += rewatchDelay
		}
	}
	if r.during(s.to.Add(-noticeDelay), s.to, starves) {
		allowed = max(allowed, starvedNoticeDelay)
	}
	return late <= allowed+r.pauseAllowance(s.grant.Client, overtaken, s.to)
}

// grantArrivedLate reports whether a fault ended a claim while its grant was in flight, so that its client learned
// of the grant after the successor did. That client is then the stale holder, and must find out by its deadline.
func (r *run) grantArrivedLate(s, successor span) bool {
	return s.grant.Claim < successor.grant.Claim && r.deprived(s.grant, successor.from) && s.to.Sub(s.from) <= r.TTL+noticeDelay
}

// checkUnlocks checks that an unlock of a lost lock reports the loss, whatever its cause. The exception is a full
// store, which accepts no seal: there, the client assumes that a duplicate of its request has deleted the claim.
func checkUnlocks(r *run, result *Result) {
	for _, l := range r.locks {
		byToken := l.grantIndex(byToken)
		byCall := l.grantIndex(byCall)
		for _, grant := range l.grants {
			o := l.releases[holdOf(grant)]
			if o == nil || !acknowledged(o) {
				continue
			}

			result.Counted++
			next := byToken.first(func(o *op) bool { return o.Token > grant.Token })
			if shared(grant) { // its token is not recorded
				next = byCall.first(func(o *op) bool { return o.Call > grant.Return })
			}
			if next != nil && next.Return < o.Call && !r.wasFull(o) {
				result.violate(o.Call, l.name, "%s unlocked (token %d), but %s had been granted token %d %s earlier",
					o.Name(), grant.Token, next.Name(), next.Token, seconds(o.Call.Sub(next.Return)))
			}
		}
	}
}

// grantIndex holds a lock's exclusive grants in a given order, to find the earliest grant behind another.
type grantIndex struct {
	grants   []*op
	earliest []*op // the earliest grant at or after each index
}

func (l *lock) grantIndex(order func(a, b *op) int) grantIndex {
	f := grantIndex{grants: filter(l.grants, func(o *op) bool { return !shared(o) })}
	slices.SortFunc(f.grants, order)

	f.earliest = slices.Clone(f.grants)
	for i := len(f.earliest) - 2; i >= 0; i-- {
		if f.earliest[i+1].Return < f.earliest[i].Return {
			f.earliest[i] = f.earliest[i+1]
		}
	}
	return f
}

// first returns the earliest of the grants that are behind (a suffix of the order), or
// nil.
func (f grantIndex) first(behind func(*op) bool) *op {
	if i := search(f.grants, behind); i < len(f.grants) {
		return f.earliest[i]
	}
	return nil
}

func checkGrantOrder(r *run, result *Result) {
	for _, l := range r.locks {
		grants := filter(l.grants, func(o *op) bool { return !shared(o) })
		slices.SortFunc(grants, func(a, b *op) int { return cmp.Compare(a.Token, b.Token) })

		var before *op // the latest grant with a lower token
		for _, o := range grants {
			result.Counted++
			if before != nil && o.Return < before.Return {
				if !r.interrupted(l, before, o) {
					result.violate(o.Return, l.name, "%s was granted token %d %s before %s was granted token %d",
						o.Name(), o.Token, seconds(before.Return.Sub(o.Return)), before.Name(), before.Token)
				}
				continue
			}
			before = o
		}
	}
}

// interrupted reports whether something explains why a came after b although its token is
// lower: a's own claim had ended, or its own client was stopped for about that long.
func (r *run) interrupted(l *lock, a, b *op) bool {
	if loss := l.ends[holdOf(a)]; loss != nil && loss.Call <= a.Return.Add(r.TTL) {
		return true
	}

	grace := r.TTL + faultGrace
	stops := func(f *history.Fault) bool {
		covers := f.Begin <= b.Return.Add(grace) && a.Return <= f.Healed.Add(grace)
		return covers && victim(f, a.Client) && (f.Cost.Pauses || kills(f))
	}
	return r.deprived(a, b.Return) || r.during(a.Call, a.Return, stops)
}

// lossReportDelay is how long after a refusal the holder may learn of the loss that caused it.
const lossReportDelay = 3 * time.Second

func refusal(o *op) bool { return o.Outcome == history.Refused }

func checkRefusalReasons(r *run, result *Result) {
	for _, l := range r.locks {
		for _, o := range l.data {
			if !refusal(o) {
				continue
			}

			result.Counted++
			if l.alive[holdOf(o)] > o.Return {
				result.violate(o.Return, l.name, "%s %s with token %d was refused (%s), but its claim still existed afterwards",
					o.Name(), o.Kind, o.Token, o.Reason)
				continue
			}
			if o.Reason == history.Stale && o.Highest > o.Token && !shared(o) && l.overtaken(o) {
				continue
			}
			if end := l.releases[holdOf(o)]; end != nil && end.Call <= o.Return {
				continue
			}
			if !r.explained(l, o, l.granted[holdOf(o)]) {
				result.violate(o.Return, l.name, "%s %s with token %d was refused (%s, highest %d) for no known reason",
					o.Name(), o.Kind, o.Token, o.Reason, o.Highest)
			}
		}
	}
}

// overtaken reports whether a client with a higher token had requested the lock before an
// operation returned.
func (l *lock) overtaken(o *op) bool {
	i := slices.IndexFunc(l.grants, func(g *op) bool { return g.Token > o.Token })
	return i >= 0 && l.grants[i].Call < o.Return
}

// explained reports whether the hold was lost or overlapped a fault that may cause
// refusals.
func (r *run) explained(l *lock, o, grant *op) bool {
	if end := l.ends[holdOf(o)]; end != nil && end.Call <= o.Return.Add(lossReportDelay) {
		return true
	}
	if r.during(o.Return, o.Return.Add(lossReportDelay), func(f *history.Fault) bool { return kills(f) && victim(f, o.Client) }) {
		return true // before the client learned of it
	}

	from := o.Call
	if grant != nil {
		from = max(grant.Call, r.earliestEnd(grant).Add(-r.TTL-faultGrace))
	}
	return r.mayHaveEnded(from, o.Return, o) || r.rolledBack(l.target, from, o.Return)
}

const (
	// noticeDelay is how late a holder may notice its deadline; it checks the clock every 250 ms.
	noticeDelay = 500 * time.Millisecond
	// starvedNoticeDelay is the same under CPU starvation.
	starvedNoticeDelay = 3 * time.Second
	// rewatchDelay is the longest that a client waits before watching its claims again after a failure.
	rewatchDelay = 3 * time.Second
)

func checkDeadlines(r *run, result *Result) {
	for _, l := range r.locks {
		for _, o := range l.lost {
			result.Counted++
			if late := o.Call.Sub(o.Deadline); late > r.allowedNoticeDelay(o) {
				result.violate(o.Call, l.name, "%s noticed the loss of hold %d %s after its deadline", o.Client, o.Hold, seconds(late))
			}
		}

		for _, o := range l.data {
			if l.target != "kv" || !ownHandle(o) || !acknowledged(o) {
				continue
			}
			if end := l.ends[holdOf(o)]; end != nil && end.Return < o.Call {
				result.violate(o.Call, l.name, "%s %s was admitted by a handle that had been lost %s earlier",
					o.Name(), o.Kind, seconds(o.Call.Sub(end.Return)))
			}
		}
	}
}

// allowedNoticeDelay returns how long after its deadline a loss may be noticed.
func (r *run) allowedNoticeDelay(loss *op) time.Duration {
	allowed := min(noticeDelay+loss.Starved, starvedNoticeDelay)
	if r.during(loss.Deadline.Add(-noticeDelay), loss.Call, starves) {
		allowed = starvedNoticeDelay
	}
	return allowed + r.pauseAllowance(loss.Client, loss.Deadline, loss.Call)
}

// faultGrace is how long after a fault was healed it may still end a session: the time
// that the session's renewal had left, and that of the client's next attempt.
const faultGrace = 3 * time.Second

// noRenewalText is the prefix of the client's error for a session that no member renewed in
// time.
const noRenewalText = "no renewal before"

// sealsDeleted reports whether seals were deleted before a loss, and its client has not been restarted in between.
func (r *run) sealsDeleted(loss *op) bool {
	var restarted history.Time
	for i := range r.Faults {
		if f := &r.Faults[i]; kills(f) && victim(f, loss.Client) && f.Healed < loss.Call {
			restarted = f.Begin
		}
	}
	return r.during(restarted, loss.Call, func(f *history.Fault) bool { return f.Kind == history.DeletedSeals })
}

func checkSessions(r *run, result *Result) {
	grants, silent := 0, 0
	for _, l := range r.locks {
		grants += len(l.grants)
		for _, o := range l.lost {
			result.Counted++
			from := o.Call.Add(-r.TTL - faultGrace)
			if grant := l.granted[holdOf(o)]; grant != nil && o.Call < o.Deadline { // its claim was deleted
				from = max(from, grant.Call.Add(-lossReportDelay))
			}

			switch {
			case r.mayHaveEnded(from, o.Call, o):
			case gaveUp(l.granted[holdOf(o)], o): // see checkSilentHolders
			case strings.Contains(o.Reason, "seal") && r.sealsDeleted(o): // a session finds out only at its next write
			case strings.Contains(o.Reason, noRenewalText):
				// Untimed locks are held for a long time or several at once, so a single slow moment would be counted many times.
				if history.Timed(l.name) {
					silent++
				}
			default:
				result.violate(o.Call, l.name, "%s was told that hold %d is lost (%s), and no fault explains it",
					o.Client, o.Hold, o.Reason)
			}
		}
	}

	if silent == 0 {
		return
	}

	// A busy machine is occasionally slower than 2 s.
	result.Note = fmt.Sprintf("%d of %d holds were lost outside any fault because no member answered in time: is the machine busy?",
		silent, grants)
	if silent*100 > grants {
		result.violate(0, "", "%s", result.Note)
	}
}
