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

// What a put under a lease costs depends on the keys that the lease has when the put is applied. So a member
// counts the puts that it has admitted as keys of their lease, until it has applied them.
//
// A member cannot see the puts that other members have admitted. But a request's own puts count as keys, too, so each member
// has at most the square root of maxLeaseChecks in flight for a user's lease. That bounds the error in the others' counts.

const (
	// maxLeaseChecks limits the work of puts under leases: for each of them, etcd checks a user's right to every
	// key of the lease, in about 2 µs a key. Members usually skip that (see etcdinternals.CheckLeasesOnce), but not
	// if two users take turns on a lease. A session's batch of 100 claims, under a lease with 1,000, fits.
	maxLeaseChecks = 300_000

	// abandonedFor is how long an abandoned request's puts count, unless the member learns sooner that they are no longer pending.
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

// reserveLeases admits the puts of a request. The caller must call done with the request's error.
func (c *controller) reserveLeases(ctx context.Context, puts []*pb.PutRequest, root bool) (done func(error), err error) {
	if len(puts) == 0 {
		return func(error) {}, nil
	}

	counts := map[int64]int{}
	for _, put := range puts {
		counts[put.Lease]++
	}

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

// overloadsLeases reports whether the puts, with those in flight, would leave a lease with more than maxDeleted keys, or cost
// more than maxLeaseChecks. A full lease still lets its keys be rewritten, which a session needs to release its locks.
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
	// Each abandoned request holds at least one put, and the oldest are released first.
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
