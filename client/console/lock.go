package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// lock is a lock or a semaphore, as shown on the pages.
type lock struct {
	Name      string
	Holders   []client.Claim // the one that the others wait for comes first
	Waiters   []client.Claim
	Semaphore bool
	Limit     int    // of a semaphore
	Why       string // why the lock is stuck, and what happens next; empty: it is not stuck

	sessions map[int64]diagnose.Session // of the holders that were looked at, by lease
	since    time.Time                  // when the first holder got the lock, if that was seen; otherwise when it put its claim
	now      time.Time
}

// finish sets the fields that depend on other locks, on the holders' sessions, and on
// when claims were last seen waiting. It also records the latter for the next scene.
func (s *scene) finish(sessions map[int64]diagnose.Session, waited map[fencing.Token]time.Time) {
	s.waited = map[fencing.Token]time.Time{}
	waits := map[int64]int{} // by lease, the index of the lock that it waits for
	for i := range s.locks {
		l := &s.locks[i]
		l.now, l.sessions = s.at, sessions
		if len(l.Holders) > 0 {
			l.sort()
			first := l.Holders[0]
			l.since = first.Since
			if at, ok := waited[first.Token]; ok {
				l.since, s.waited[first.Token] = at, at
			}
		}
		for _, w := range l.Waiters {
			s.waited[w.Token] = s.at
			if _, known := waits[w.Lease]; !known && s.at.Sub(w.Since) > longWait {
				waits[w.Lease] = i
			}
		}
	}
	for i := range s.locks {
		l := &s.locks[i]
		if len(l.Waiters) == 0 || len(l.Holders) == 0 {
			continue
		}
		if l.Why = l.whyStuck(); l.Why == "" && !l.Semaphore {
			l.Why = s.circle(i, waits)
		}
		if l.Why == "" && slices.ContainsFunc(l.Holders, func(c client.Claim) bool { return l.of(c).Unchecked() }) {
			s.unchecked++
		}
	}
}

// of returns the lock as if a claim were its only holder.
func (l lock) of(c client.Claim) lock {
	l.Holders = []client.Claim{c}
	return l
}

// sort puts the holder first that the waiters wait for: if shared holders have the lock,
// one that does not renew, and if it is a semaphore, one that does.
func (l *lock) sort() {
	if len(l.Holders) == 1 {
		return
	}
	i := slices.IndexFunc(l.Holders, func(c client.Claim) bool { return l.of(c).stale() != l.Semaphore })
	if i > 0 { // the claims belong to the view
		l.Holders = slices.Concat(l.Holders[i:i+1], l.Holders[:i], l.Holders[i+1:])
	}
}

// session returns the session of the first holder.
func (l lock) session() (s diagnose.Session) {
	if len(l.Holders) > 0 {
		s = l.sessions[l.Holders[0].Lease]
	}
	return s
}

// Unchecked reports whether nothing is known about the first holder's session.
func (l lock) Unchecked() bool {
	state := l.session().State
	return state == "" || state == diagnose.Unknown
}

// stale reports whether the first holder does not renew its session, or has none.
func (l lock) stale() bool {
	return l.Holders[0].Lease == 0 || l.session().State == diagnose.Ended || l.Silent() > 0
}

// whyStuck returns what is wrong with the first holder and what happens next.
func (l lock) whyStuck() string {
	it, its, end := "It", "Its", "the lock will be released, and "+Who(l.Waiters[0])+" will get it"
	if len(l.Holders) > 1 || l.Semaphore {
		it, its, end = Who(l.Holders[0]), Who(l.Holders[0])+"’s", "its claim ends"
	}
	switch {
	case !l.stale():
		return ""
	case l.Holders[0].Lease == 0:
		return its + " claim has no session, so it never expires. If nobody owns it, break it."
	case l.session().State == diagnose.Ended:
		return its + " session has ended. In a moment " + end + "."
	}
	return fmt.Sprintf("%s stopped renewing %s ago: paused, dead or cut off. In %s %s.", it, long(min(l.Silent(), l.now.Sub(l.since))), long(l.Left()), end)
}

// longWait is after how long a wait may be part of a deadlock. A client takes all its locks
// in one session, also for tasks that have nothing to do with each other: two clients that
// wait for each other for a moment are nothing unusual.
const longWait = 30 * time.Second

// circle describes the deadlock that a lock may be part of. It follows each
// holder to the lock that it waits for, until it is back at the same lock.
func (s *scene) circle(start int, waits map[int64]int) string {
	var chain []string
	for at := start; len(chain) < 10 && len(s.locks[at].Holders) > 0; {
		next, waiting := waits[s.locks[at].Holders[0].Lease]
		if !waiting || next == at {
			return ""
		}
		chain = append(chain, fmt.Sprintf("%s waits for %s", Who(s.locks[at].Holders[0]), s.locks[next].Name))
		if next == start {
			return strings.Join(chain, ", ") + ". If each holds and waits in the same task, this is a deadlock: break one of them."
		}
		at = next
	}
	return ""
}

// Silent returns how long ago the first holder last renewed its session, or 0 if the next
// renewal is not overdue. A session is renewed every third of its TTL.
func (l lock) Silent() time.Duration {
	if l.ByHand() != "" || l.session().Left >= l.session().TTL*2/3-1 {
		return 0
	}
	return time.Duration(l.session().TTL-l.session().Left) * time.Second
}

// Left returns how long the lock stays held if the session is not renewed.
func (l lock) Left() time.Duration { return time.Duration(l.session().Left) * time.Second }

// ByHand returns the reason for a hold, which belongs to no process. It returns "" for
// all other locks, and for holds without a reason, which programs take and renew over HTTP.
func (l lock) ByHand() string {
	if len(l.Holders) == 0 {
		return ""
	}
	holder := l.Holders[0]
	if holder.Kind == keys.KindReservation {
		return "kept taken for " + holder.Reason
	}
	return holder.Reason
}

// Kind returns what a lock is used for, or "" for a plain lock.
func (l lock) Kind() string {
	switch {
	case l.Semaphore:
		return "semaphore"
	case len(l.Holders) > 0 && l.Holders[0].Value != nil:
		return "election"
	case l.ByHand() != "":
		return "hold"
	}
	return ""
}

// Link returns the address of the lock's own page.
func (l lock) Link() string {
	q := url.Values{"name": {l.Name}}
	if l.Semaphore {
		q.Set("kind", "semaphore")
	}
	return Path + "/lock?" + q.Encode()
}

// Path returns the lock's name in two parts, split after the last slash.
func (l lock) Path() [2]string {
	i := strings.LastIndexByte(l.Name, '/') + 1
	return [2]string{l.Name[:i], l.Name[i:]}
}

// Who returns the name of a claim's owner.
func Who(c client.Claim) string { return cmp.Or(c.Owner, "somebody unnamed") }

// Holder returns the name of the holder, or the number of holders.
func (l lock) Holder() string {
	switch {
	case l.Semaphore:
		return fmt.Sprintf("%d of %d permits", len(l.Holders), l.Limit)
	case len(l.Holders) > 1:
		return fmt.Sprintf("%d readers", len(l.Holders))
	case len(l.Holders) == 0:
		return "nobody"
	}
	return Who(l.Holders[0])
}

// Permits returns, for each of the first ten permits, whether it is taken.
func (l lock) Permits() (taken []bool) {
	for i := range min(l.Limit, 10) {
		taken = append(taken, i < len(l.Holders))
	}
	return taken
}

// Note returns more about the holder: that it was elected, the reason for a hold, or its
// labels.
func (l lock) Note() string {
	switch l.Kind() {
	case "election":
		return "Elected"
	case "hold":
		return "By hand: " + l.ByHand()
	}
	var parts []string
	if len(l.Holders) > 0 {
		for key, value := range l.Holders[0].Labels {
			parts = append(parts, key+" "+value)
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}

// HeldFor returns how long the lock has been held, for use in a sentence.
func (l lock) HeldFor() string { return long(l.now.Sub(l.since)) }

// Age returns how long the lock has been held, for use in a table.
func (l lock) Age() figure {
	if l.since.IsZero() { // the claim of another etcd client
		return figure{}
	}
	return short(l.now.Sub(l.since))
}

// Quoted returns the name, quoted for a shell if necessary.
func (l lock) Quoted() string {
	if !strings.ContainsAny(l.Name, " '\"$`\\*?&;<>()|!~{}[]") {
		return l.Name
	}
	return "'" + strings.ReplaceAll(l.Name, "'", `'\''`) + "'"
}

// Until returns the time at which a hold ends.
func (l lock) Until() string { return clock(l.now.Add(l.Left())) }

// Part returns how much of the session's TTL is left, in percent.
func (l lock) Part() int64 { return l.session().Left * 100 / max(l.session().TTL, 1) }

// figure is a number with its unit.
type figure struct{ N, Unit string }

// short formats a duration for a table.
func short(d time.Duration) figure {
	for _, unit := range []struct {
		of   time.Duration
		name string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= unit.of {
			return figure{fmt.Sprint(int(d / unit.of)), unit.name}
		}
	}
	return figure{fmt.Sprint(int(max(d, 0) / time.Second)), "s"}
}

// long formats a duration for a sentence, as in "5 min 33 s".
func long(d time.Duration) string {
	d = max(d, 0).Truncate(time.Second)
	first := short(d)
	text := first.N + " " + first.Unit
	switch rest := short(d % time.Hour); {
	case first.Unit == "h" && d%time.Hour >= time.Minute:
		text += " " + rest.N + " min"
	case first.Unit == "min" && d%time.Minute > 0:
		text += fmt.Sprintf(" %d s", int(d%time.Minute/time.Second))
	}
	return text
}

func clock(t time.Time) string { return t.Format("15:04") }
