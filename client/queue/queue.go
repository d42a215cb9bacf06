// Package queue implements the rules of a lock's queue: which claims hold the lock, and
// which ones wait. It is pure: it uses no network and no clock, and does not know where
// the claims come from.
//
// Claims are ordered by their tokens. The oldest claim holds. If it is shared, so do all
// other shared claims that have no exclusive one before them:
//
//	token   33        34       37       41
//	mode    shared    shared   excl.    shared
//	        holds     holds    waits    waits
//	                  ◀─────── for 34,  for 37
package queue

import (
	"cmp"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// Claim is an entry in a lock's queue.
type Claim struct {
	keys.ClaimValue // what the claim says about itself

	Lock  string        // the lock's name
	Key   string        // the claim's key in etcd
	Token fencing.Token // the revision at which the claim was created
	Lease int64         // the session's lease; 0: the claim never ends by itself
}

// Exclusive reports whether the claim excludes all others while it holds.
func (c Claim) Exclusive() bool { return c.Mode != keys.SharedMode }

// Sort sorts claims in the order of their queue, the oldest first.
func Sort(claims []Claim) {
	slices.SortFunc(claims, func(a, b Claim) int { return cmp.Compare(a.Token, b.Token) })
}

// Split divides a sorted queue into holders and waiters.
func Split(sorted []Claim) (holders, waiters []Claim) {
	n := 0
	for n < len(sorted) && (n == 0 || share(sorted[0], sorted[n])) {
		n++
	}
	return sorted[:n:n], sorted[n:]
}

// share reports whether two claims can hold a lock together.
func share(a, b Claim) bool { return !a.Exclusive() && !b.Exclusive() }
