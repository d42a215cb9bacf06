// Package diagnose describes locks for people and scripts. The command line, the HTTP API and the
// console all use it, so they show the same fields and give the same reasons.
//
// [Lock] and [Claim] are what the client reads, together with the state of each claim's session.
// Their JSON is documented in docs/reference/output.md. [Inspect] adds findings: why the lock does not
// change hands, and what to do about it.
//
// A lock is stuck if somebody waits for it, and either its holder does not renew its session or
// sessions wait for each other in a cycle. See [Graph.WhyStuck]. It is contended if somebody
// waits for it, unless waiting is normal for the lock, as in an election. See [Lock.Contended].
//
// The texts state only what the cluster has observed. It sees renewals, but neither processes nor
// fences outside its own store, so no text says that a holder is alive or that a lock is not stuck.
package diagnose

import (
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Lock is a lock or a semaphore at one revision.
type Lock struct {
	Name     string  `json:"name"`
	Limit    int     `json:"limit,omitempty" doc:"The number of permits of a semaphore. Absent for locks and unused semaphores."`
	Holders  []Claim `json:"holders" doc:"Empty if the lock is free. A shared lock or a semaphore can have several."`
	Waiters  []Claim `json:"waiters" doc:"The claims that are waiting, in queue order."`
	Omitted  int     `json:"omitted,omitempty" doc:"The number of claims left out at the end of a queue that exceeds 1 MiB."`
	Revision string  `json:"revision" doc:"The store's revision at the time of the read, in decimal. It may exceed 2^53."`

	Semaphore bool `json:"-"`
}

// Claim is an entry in the queue of a lock or semaphore.
type Claim struct {
	Token  fencing.Token     `json:"token" doc:"Identifies the claim. For an exclusive claim, it is the fencing token."`
	Owner  string            `json:"owner" doc:"The name that the owner gave. Empty for clients other than fencelock's."`
	User   string            `json:"user,omitempty" doc:"The authenticated user who made the claim. Absent if the cluster has no users."`
	Key    string            `json:"key" doc:"The claim's key in etcd."`
	Mode   string            `json:"mode" enum:"exclusive,shared,permit"`
	Kind   string            `json:"kind,omitempty" enum:"hold" doc:"Absent if the claim belongs to a session."`
	Reason string            `json:"reason,omitempty" doc:"Why the hold was taken."`
	Since  time.Time         `json:"since,omitzero" doc:"When the claim was made, by its owner's clock."`
	Labels map[string]string `json:"labels,omitempty" doc:"Labels that the owner attached."`
	Lease  LeaseID           `json:"lease" doc:"The ID of the claim's lease, in hex. A claim with lease 0 never expires."`
	LeaseStatus

	MaxSilenceMS  int64 `json:"max_silence_ms,omitempty" doc:"The holder gives the lock up after this long without progress."`
	MaxDurationMS int64 `json:"max_duration_ms,omitempty" doc:"The holder gives the lock up after holding it for this long."`

	Lock string `json:"-"`
}

// LockOf describes a lock or semaphore. Claims whose leases are not in sessions get the zero [LeaseStatus].
func LockOf(info inspect.Queue, sessions map[int64]LeaseStatus) Lock {
	return Lock{
		Name:      info.Name,
		Semaphore: info.Semaphore,
		Limit:     info.Permits,
		Holders:   claimsOf(info.Holders, sessions),
		Waiters:   claimsOf(info.Waiters, sessions),
		Revision:  strconv.FormatInt(info.Revision, 10),
	}
}

// Purpose returns what the lock is used for, if that changes what its waiters mean. It is "" for ordinary
// locks and for semaphores.
func (l Lock) Purpose() keys.Purpose {
	if l.Semaphore || len(l.Holders) == 0 {
		return ""
	}
	return keys.PurposeIn(l.Holders[0].Labels)
}

// Contended reports whether somebody waits for an ordinary lock or a semaphore.
func (l Lock) Contended() bool { return len(l.Waiters) > 0 && l.Purpose() == "" }

// LongestWait returns the waiter that asked for the lock first, and how long ago that was. The start of the wait
// comes from the waiter's clock. ok is false if no waiter has recorded a start, as with other etcd clients.
func (l Lock) LongestWait(now time.Time) (waiter Claim, wait time.Duration, ok bool) {
	for _, w := range l.Waiters {
		if !w.Since.IsZero() && (!ok || w.Since.Before(waiter.Since)) {
			waiter, wait, ok = w, max(now.Sub(w.Since), 0), true
		}
	}
	return waiter, wait, ok
}

// claimsOf never returns nil, which would be null in JSON.
func claimsOf(claims []keys.Claim, sessions map[int64]LeaseStatus) []Claim {
	list := make([]Claim, len(claims))
	for i, c := range claims {
		list[i] = ClaimOf(c)
		list[i].LeaseStatus = sessions[c.Lease]
	}
	return list
}

// ClaimOf describes a claim, without the state of its session.
func ClaimOf(c keys.Claim) Claim {
	return Claim{
		Token:  c.Token,
		Owner:  c.Owner,
		User:   c.User,
		Key:    keys.Abridge(c.Key),
		Mode:   string(c.Mode),
		Kind:   c.Kind,
		Reason: c.Reason,
		Since:  c.Since,
		Labels: c.Labels,
		Lease:  LeaseID(c.Lease),
		Lock:   c.Lock,

		MaxSilenceMS:  c.MaxSilence.Milliseconds(),
		MaxDurationMS: c.MaxDuration.Milliseconds(),
	}
}

// Who returns the name of the claim's owner, or its key if it has none. It is safe to print.
func (c Claim) Who() string {
	if c.Owner == "" {
		return "unnamed, key " + Visible(c.Key)
	}
	return Visible(c.Owner)
}

// Limits says when the claim's owner releases the lock voluntarily, as in "after 30s without progress". It is "" without limits.
func (c Claim) Limits() string {
	return keys.Timeouts{
		MaxSilence:  time.Duration(c.MaxSilenceMS) * time.Millisecond,
		MaxDuration: time.Duration(c.MaxDurationMS) * time.Millisecond,
	}.Describe()
}

// Manual reports whether the claim is meant to last without a process that renews it.
func (c Claim) Manual() bool { return c.value().Manual() }

// RenewalLag returns how long ago the claim's session was last renewed, or 0 if no renewal is known to have been missed.
func (c Claim) RenewalLag() time.Duration {
	if c.State != Alive {
		return 0
	}
	return c.value().RenewalLag(c.Left, c.TTL)
}

// value returns as much of the claim's stored value as a diagnosis needs.
func (c Claim) value() keys.ClaimValue {
	claimant := keys.Claimant{Owner: c.Owner, Reason: c.Reason, Labels: c.Labels}
	return keys.ClaimValue{Claimant: claimant, Mode: keys.Mode(c.Mode), Kind: c.Kind, Since: c.Since}
}

// Stale reports whether the claim has no session, or its session has ended or missed a renewal.
func (c Claim) Stale() bool { return c.Lease == 0 || c.State == Ended || c.RenewalLag() > 0 }

// LeaseID is the ID of a lease. Its text form is hexadecimal, as in etcdctl.
type LeaseID int64

// MarshalText implements [encoding.TextMarshaler].
func (id LeaseID) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(id), 16), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *LeaseID) UnmarshalText(text []byte) error {
	n, err := strconv.ParseInt(string(text), 16, 64)
	*id = LeaseID(n)
	return err
}

// Visible quotes a string that could disturb a table or a terminal, since other users choose
// names and labels. It also quotes a string that begins with a quote, so that different strings never look the same.
func Visible(s string) string {
	if s == "" || s[0] == '"' || !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(s)
	}
	return s
}
