package admission

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/leases"
)

// A put under a lease costs more the more keys the lease has when the put is applied; see maxLeaseChecks. If a member
// counted only the keys that exist, a client could send many requests at once for an empty lease, and each would look
// cheap. So the member also counts the puts that it has admitted as keys of their lease, until it has applied them.
//
// A member cannot see the puts that other members have admitted, so its count may be too low. But no member can admit
// many at once. If it has n puts in flight under one lease, it counts at least n keys for each of them, and n × n must
// not exceed maxLeaseChecks. That allows about 550 puts on each member. Root is exempt from this limit.

const (
	// maxLeaseChecks limits the number of puts under a lease, multiplied by the number of keys that the lease will
	// have. For each put, etcd checks the user's right to every key of the lease, which takes about 2 µs a key. Members
	// usually skip that check (see etcdinternals.CheckLeasesOnce), but cannot if two users take turns on a lease. The
	// limit leaves room for a session's full batch of 100 claims under a lease with 1,000 keys.
	maxLeaseChecks = 300_000

	// A request is abandoned if it ends with an unknown outcome, such as a timeout. Raft may still apply it, so its
	// puts keep counting for abandonedFor, unless the member learns sooner that they are no longer pending.
	abandonedFor = time.Minute
)

// leasedPuts tracks the puts under leases that a member has admitted but may not have applied yet.
type leasedPuts struct {
	mu      sync.Mutex
	byLease map[int64]leaseLoad
}

type leaseLoad struct {
	puts      int
	abandoned []func() // each releases the puts of a request that has ended with an unknown outcome
}

// reserveLeases counts a request's puts against the limits of their leases, or refuses them. If it admits them, the
// caller must call done with the request's error.
func (c *controller) reserveLeases(ctx context.Context, puts []*pb.PutRequest, root bool) (done func(error), err error) {
	if len(puts) == 0 {
		return func(error) {}, nil
	}

	counts := map[int64]int{}
	for _, put := range puts {
		counts[put.Lease]++
	}

	// If abandoned requests use up the limit, wait until each has been applied or lost. Then release their
	// reservations, and try again.
	abandoned, err := c.tryReserve(puts, counts, root)
	if len(abandoned) > 0 && c.flushProposals(ctx) == nil {
		for _, release := range abandoned {
			release()
		}
		_, err = c.tryReserve(puts, counts, root)
	}
	if err != nil {
		return nil, err
	}

	return func(err error) { c.leased.finish(counts, err) }, nil
}

// tryReserve counts the puts as in flight. If they are refused only because of other requests in flight, it returns
// the release functions of the abandoned requests among them.
func (c *controller) tryReserve(puts []*pb.PutRequest, counts map[int64]int, root bool) (abandoned []func(), err error) {
	l := &c.leased
	l.mu.Lock()
	defer l.mu.Unlock()

	if c.overloadsLeases(puts, counts, l.byLease, root) {
		if c.overloadsLeases(puts, counts, nil, root) {
			return nil, rpctypes.ErrGRPCRequestTooLarge
		}
		for id := range counts {
			abandoned = append(abandoned, l.byLease[id].abandoned...)
		}
		return abandoned, ErrNotAdmitted
	}

	for id, n := range counts {
		load := l.byLease[id]
		load.puts += n
		l.byLease[id] = load
	}
	return nil, nil
}

// overloadsLeases reports whether the puts, together with those in flight, would leave a lease with more than
// maxDeleted keys, or cost more than maxLeaseChecks. A put of a key that the lease already has needs no room. Otherwise
// a session with a full lease could not release its locks, because each release rewrites its seal.
func (c *controller) overloadsLeases(puts []*pb.PutRequest, counts map[int64]int, inFlight map[int64]leaseLoad, root bool) bool {
	checks := 0
	room := map[int64]int{} // how many more keys fit in each lease that may fill up
	for id, n := range counts {
		keys := c.LeaseKeys(id) + inFlight[id].puts
		checks += (inFlight[id].puts + n) * (keys + n)
		if keys+n > maxDeleted {
			room[id] = maxDeleted - keys
		}
	}
	if !root && checks > maxLeaseChecks {
		return true
	}

	return slices.ContainsFunc(puts, func(put *pb.PutRequest) bool {
		if _, tight := room[put.Lease]; !tight || c.LeaseOf(put.Key) == put.Lease {
			return false
		}
		room[put.Lease]--
		return room[put.Lease] < 0
	})
}

// finish releases the puts of a request that has ended with err, unless they may still be applied.
func (l *leasedPuts) finish(counts map[int64]int, err error) {
	for id, n := range counts {
		if !mayBePending(err) {
			l.release(id, n)
			continue
		}

		release := sync.OnceFunc(func() { l.release(id, n) })
		l.mu.Lock()
		load := l.byLease[id]
		load.abandoned = append(load.abandoned, release)
		l.byLease[id] = load
		l.mu.Unlock()
		time.AfterFunc(abandonedFor, release)
	}
}

func (l *leasedPuts) release(id int64, puts int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	load := l.byLease[id]
	load.puts -= puts
	// Drop the functions that have already run. Each abandoned request holds at least one put, and the oldest are
	// released first, so only the last load.puts of them can still be needed.
	load.abandoned = load.abandoned[max(0, len(load.abandoned)-load.puts):]

	if load.puts == 0 {
		delete(l.byLease, id)
		return
	}
	l.byLease[id] = load
}

// waitsInQueue reports whether a request blocks after its put until it acquires a lock or wins an election.
func waitsInQueue(req any) bool {
	switch req.(type) {
	case *v3lockpb.LockRequest, *v3electionpb.CampaignRequest:
		return true
	}
	return false
}

// mayBePending reports whether a request that has ended with err may still be applied.
func mayBePending(err error) bool {
	switch status.Code(err) {
	case codes.Canceled, codes.DeadlineExceeded, codes.Unavailable, codes.Unknown:
		return true
	}
	return false
}

// flushProposals waits until the member has applied its earlier proposals, by proposing one more entry and waiting for it.
func (c *controller) flushProposals(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.Server().Cfg.ReqTimeout())
	defer cancel()
	_, err := leases.Apply(ctx, c.Server(), &pb.InternalRaftRequest{AuthStatus: &pb.AuthStatusRequest{}})
	return err
}
