// Package diagnose finds out why a lock does not change hands: its holder does not renew,
// a claim never ends, the holder waits for another lock itself, or sessions wait for each
// other in a cycle.
package diagnose

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/holds"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// Report describes a lock and what is unusual about it.
type Report struct {
	Sessions map[int64]Session // of the holders and the first waiters, by lease
	Findings []string          // for people; the wording may change
	Deadlock []string          // the owners of sessions that wait for each other in a cycle
	Why      string            // the most important finding; empty: nothing is unusual

	client.LockInfo
}

// Lock finds out why a lock does not change hands, given the lock as it was read.
func Lock(ctx context.Context, c *client.Client, info client.LockInfo) Report {
	r := Report{LockInfo: info, Sessions: Sessions(ctx, c, info.Holders, info.Waiters), Findings: []string{}, Deadlock: []string{}}
	r.lookAtClaims()
	if len(r.Findings) > 0 {
		r.Why = r.Findings[0]
	}
	if len(info.Waiters) > 0 {
		r.followWaits(ctx, c)
	}
	return r
}

// lookAtClaims reports what is unusual about the claims themselves.
func (r *Report) lookAtClaims() {
	for _, h := range r.Holders {
		r.diagnoseHolder(h)
	}
	for _, w := range r.Waiters {
		if reserved(w) {
			r.diagnoseReservation(w)
		}
		if w.Lease == 0 {
			r.find("the waiting claim %s has no lease, so it never expires; if nobody uses it, run: fencelock break %s --token %v",
				Visible(keys.Abridge(w.Key)), Visible(r.Name), w.Token)
		}
	}
	if len(r.Holders) > 0 {
		if h := r.Holders[0]; r.Fence > h.Token || r.FenceClosed && r.Fence == h.Token {
			r.find("the fence is above the holder's token %v: its reads and writes in the fenced store are refused", h.Token)
		}
	}
}

// diagnoseReservation reports a claim that keeps a lock taken for a minimum time.
func (r *Report) diagnoseReservation(c client.Claim) {
	r.find("token %v keeps the lock taken for %d s more (%s); to release it now, run: fencelock break %s --token %v",
		c.Token, r.Sessions[c.Lease].Left, Visible(c.Reason), Visible(r.Name), c.Token)
}

// diagnoseHolder reports on a holder's session. Sessions are renewed every third of their
// TTL, so at least two thirds are left while all is well. etcd rounds down.
func (r *Report) diagnoseHolder(h client.Claim) {
	s := r.Sessions[h.Lease]
	switch {
	case reserved(h):
		r.diagnoseReservation(h)
	case h.Kind == keys.KindHold && h.Reason != "" && s.State == Alive: // without a reason: a program that renews over HTTP
		r.find("%s holds the lock without a process, for %d s more unless it is renewed: %s; to release it, run: fencelock release %s",
			who(h), s.Left, Visible(h.Reason), refOf(h))
	case s.State == None:
		r.find("the holder's claim %s has no lease, so it never expires; if nobody uses it, run: fencelock break %s --token %v",
			Visible(keys.Abridge(h.Key)), Visible(r.Name), h.Token)
	case s.State == Ended:
		r.find("the session of %s has ended; the lock will be free within about a second", who(h))
	case s.State == Alive && s.Left < s.TTL*2/3-1:
		r.find("%s has not renewed its session for about %d s: its process is paused, dead or cut off; if this continues, the lock will be free in about %d s", who(h), s.TTL-s.Left, s.Left)
	case s.State == Alive && slices.ContainsFunc(r.Waiters, func(w client.Claim) bool { return !reserved(w) }):
		r.find("%s is renewing its session, so its process is running; others wait until it releases the lock, or somebody breaks it", who(h))
	}
}

func (r *Report) find(format string, args ...any) {
	r.Findings = append(r.Findings, fmt.Sprintf(format, args...))
}

// reserved reports whether a claim keeps a lock taken no matter what happens to its
// holder.
func reserved(c client.Claim) bool { return c.Kind == keys.KindReservation }

// refOf returns the argument for "fencelock release".
func refOf(c client.Claim) string {
	ref := holds.Ref{Sequencer: fencing.Sequencer{Lock: c.Lock, Token: c.Token}}
	if !c.Exclusive() {
		ref.Kind = claims.Shared
	}
	return ref.String()
}

func who(c client.Claim) string {
	if c.Owner == "" {
		return "unnamed, key " + Visible(keys.Abridge(c.Key))
	}
	return Visible(c.Owner)
}

// Visible quotes texts that could disturb a table or a terminal, since other people
// choose them. It also quotes texts that begin with a quote, so that no two texts look
// the same.
func Visible(s string) string {
	if s == "" || s[0] == '"' || !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(s)
	}
	return s
}
