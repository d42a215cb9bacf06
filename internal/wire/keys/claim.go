package keys

import (
	"cmp"
	"slices"

	"github.com/fencelock/fencelock/fencing"
)

// Claim is an entry in the queue of a lock or semaphore.
type Claim struct {
	ClaimValue // the claim's stored value

	Lock  string        // the name of the lock or semaphore
	Key   string        // the claim's key in etcd
	Token fencing.Token // the revision at which the claim was created
	Lease int64         // the lease that the claim is attached to; 0 if the claim never expires
}

// Stored is a key as etcd returns it. *mvccpb.KeyValue implements it; this package does not link etcd.
type Stored interface {
	GetKey() []byte
	GetValue() []byte
	GetCreateRevision() int64
	GetLease() int64
}

// ClaimOf decodes a claim on a lock. Anyone who may write to a queue can rewrite a claim's value,
// but not its key, so a session's claim is never mistaken for a hold, whatever its value says.
func ClaimOf(lock string, kv Stored) Claim {
	c := Claim{
		ClaimValue: DecodeClaim(kv.GetValue()),
		Lock:       lock,
		Key:        string(kv.GetKey()),
		Token:      fencing.Token(kv.GetCreateRevision()),
		Lease:      kv.GetLease(),
	}

	if c.Lease == 0 { // see Stamp
		c.User = ""
	}
	if c.Kind == KindHold && (c.Lease == 0 || NamesLease(c.Key, c.Lease)) {
		c.Kind, c.Reason = "", ""
	}
	return c
}

// Public returns the claim as programs see it: without the fields of the protocol, such as Seal and Moving, which may change.
func (c Claim) Public() fencing.Claim {
	return fencing.Claim{
		Lock:   c.Lock,
		Mode:   c.Mode,
		Token:  c.Token,
		Owner:  c.Owner,
		Since:  c.Since,
		Labels: c.Labels,
		Value:  c.Value,
		Reason: c.Reason,
		Key:    c.Key,
		Lease:  c.Lease,

		MaxSilence:  c.MaxSilence,
		MaxDuration: c.MaxDuration,
	}
}

// Exclusive reports whether the claim excludes all others while it holds a lock.
func (c Claim) Exclusive() bool { return c.Mode != Shared }

// Sort sorts claims in the order of their queue, the oldest first.
func Sort(queue []Claim) {
	slices.SortFunc(queue, func(a, b Claim) int { return cmp.Compare(a.Token, b.Token) })
}

// PurposeOf returns what a lock is used for, given its holders.
func PurposeOf(holders []Claim) Purpose {
	if len(holders) == 0 {
		return ""
	}
	return PurposeIn(holders[0].Labels)
}

// Rule decides which claims in a queue are holders. The holders are always the oldest claims. The
// zero Rule is the rule for a lock: the oldest claim holds it, and if that claim is shared, so does
// every shared claim with no exclusive claim ahead of it.
//
//	token   33        34       37          41
//	mode    shared    shared   exclusive   shared
//	        holds     holds    waits       waits
type Rule struct {
	Semaphore bool // the oldest Permits claims are the holders
	Permits   int
}

// Admits reports whether next is also a holder, given that the n claims ahead of it all are. first
// is the oldest claim in the queue.
func (r Rule) Admits(n int, first, next Claim) bool {
	if r.Semaphore {
		return n < r.Permits
	}
	return n == 0 || (!first.Exclusive() && !next.Exclusive())
}

// Split divides a sorted queue into holders and waiters.
func (r Rule) Split(queue []Claim) (holders, waiters []Claim) {
	n := 0
	for n < len(queue) && r.Admits(n, queue[0], queue[n]) {
		n++
	}
	return queue[:n:n], queue[n:]
}
