// Package claims reads a lock's queue in etcd. Queues can be long, so it reads only the
// claims that determine which one another claim has to wait for.
package claims

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// Kind is the rule that decides which claims in a queue hold.
type Kind int

// The kinds of claims.
const (
	Exclusive Kind = iota // the oldest claim holds
	Shared                // every shared claim with no exclusive one before it
	Permit                // the oldest claims, as many as the semaphore's limit
)

// Mode returns the mode that is stored with claims of this kind.
func (k Kind) Mode() string {
	if k == Shared {
		return keys.SharedMode
	}
	return keys.Exclusive
}

// What returns a name with its kind, for messages.
func (k Kind) What(name string) string {
	if k == Permit {
		return fmt.Sprintf("semaphore %q", name)
	}
	return fmt.Sprintf("lock %q", name)
}

// Queue describes a queue, and the kind of claim to put there.
type Queue struct {
	Lock   string // or semaphore
	Kind   Kind
	Limit  int    // of a semaphore
	Prefix string // the prefix of the queue's keys
}

// Before reads the last claims before a token, the latest first: as many as decide which
// one a claim has to wait for.
func (q Queue) Before(token fencing.Token, opts ...clientv3.OpOption) clientv3.Op {
	return q.latest(0, append(opts, clientv3.WithMaxCreateRev(int64(token)-1))...)
}

// Arrival reads a claim that has just been put, and then the same claims as Before.
func (q Queue) Arrival() clientv3.Op { return q.latest(1) }

// Upto reads the claim with this token, if it exists, and then the same claims as Before.
func (q Queue) Upto(token fencing.Token) clientv3.Op {
	return q.latest(1, clientv3.WithMaxCreateRev(int64(token)))
}

// Holding returns how many claims of a sorted queue hold: always the oldest ones.
func (q Queue) Holding(sorted []queue.Claim) int {
	if q.Kind == Permit {
		return min(q.Limit, len(sorted))
	}
	holders, _ := queue.Split(sorted)
	return len(holders)
}

// latest reads the latest claims, including their values: reads of keys alone do not
// return the lease.
func (q Queue) latest(more int64, opts ...clientv3.OpOption) clientv3.Op {
	enough := 1 + more
	switch q.Kind {
	case Shared:
		enough = 0 // all: the last exclusive one may be anywhere
	case Permit:
		enough = int64(q.Limit) + more
	}
	opts = append(opts, clientv3.WithPrefix(), clientv3.WithLimit(enough), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend))
	return clientv3.OpGet(q.Prefix, opts...)
}

// Oldest reads the claims that decide whether a new claim holds at once, the oldest first:
// with these, Awaits returns a holder, or the claim that keeps new ones from joining the
// shared holders.
func (q Queue) Oldest() clientv3.Op {
	enough := int64(1)
	switch q.Kind {
	case Shared:
		enough = 0 // all: an exclusive one may be anywhere
	case Permit:
		enough = int64(q.Limit)
	}
	return clientv3.OpGet(q.Prefix, clientv3.WithPrefix(), clientv3.WithLimit(enough), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
}

// Awaits returns the claim that a claim has to wait for, given what Before or Oldest has
// read. It returns nil if the claim holds.
func (q Queue) Awaits(before []*mvccpb.KeyValue) *queue.Claim {
	for i, found := range before {
		other := Read(q.Lock, found)
		if q.Kind == Exclusive || q.Kind == Shared && other.Exclusive() || q.Kind == Permit && i == q.Limit-1 {
			return &other
		}
	}
	return nil
}

// Read decodes a claim on a lock. Whoever may write to a queue can rewrite a claim's value,
// but not its key, so a session's claim is never taken for a hold, whatever its value says.
func Read(lock string, found *mvccpb.KeyValue) queue.Claim {
	value := keys.DecodeClaim(found.Value)
	if value.Kind == keys.KindHold && (found.Lease == 0 || keys.NamesLease(string(found.Key), found.Lease)) {
		value.Kind, value.Reason = "", ""
	}
	return queue.Claim{
		ClaimValue: value,
		Lock:       lock,
		Key:        string(found.Key),
		Token:      fencing.Token(found.CreateRevision),
		Lease:      found.Lease,
	}
}
