package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/engine/conn"
)

// renewal is the outcome of renewing one lease.
type renewal struct {
	ttl time.Duration
	err error // ErrGone, or an error from etcd
}

// batch is a set of renewals in flight. Hedged attempts share it, so that none repeats a renewal that another
// has completed.
type batch struct {
	conn    *conn.Conn
	reserve time.Duration // see [conn.Policy.HedgeBeforeDeadline]

	mu       sync.Mutex
	outcomes map[clientv3.LeaseID]renewal
}

// renewAll renews leases once, over one stream, and returns their outcomes in the same order.
func renewAll(ctx context.Context, c *conn.Conn, ids []clientv3.LeaseID, reserve time.Duration) []renewal {
	b := &batch{conn: c, reserve: reserve, outcomes: make(map[clientv3.LeaseID]renewal, len(ids))}
	b.renew(ctx, ids)

	b.mu.Lock()
	defer b.mu.Unlock()
	outcomes := make([]renewal, len(ids))
	for i, id := range ids {
		outcomes[i] = b.outcomes[id]
	}
	return outcomes
}

// renew records an outcome for each lease. A member that refuses one renewal ends the whole stream, so the
// unanswered ones are resent in halves.
func (b *batch) renew(ctx context.Context, ids []clientv3.LeaseID) {
	// A follower forwards each renewal to the leader, so a large batch takes longer. Counting each further renewal as
	// this many bytes delays a duplicate by 4 ms for each.
	const bytesEach = 4000
	policy := conn.Policy{Renewal: true, HedgeBeforeDeadline: b.reserve, Bytes: bytesEach * (len(ids) - 1)}
	_, err := conn.Hedge(ctx, b.conn, policy, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, clientv3.ContextError(ctx, b.send(ctx, b.unanswered(ids)))
	})

	rest := b.unanswered(ids)
	if len(rest) > 1 && conn.Decided(err) {
		b.renew(ctx, rest[:len(rest)/2])
		b.renew(ctx, rest[len(rest)/2:])
		return
	}
	for _, id := range rest {
		b.record(id, renewal{err: err})
	}
}

// send sends renewals to one member and records the answers. Opening a stream costs more than a renewal does,
// so a single renewal uses the client's transaction stream if possible.
func (b *batch) send(ctx context.Context, ids []clientv3.LeaseID) error {
	if len(ids) == 1 {
		resp, err := b.conn.RenewOnStream(ctx, ids[0])
		if err == nil {
			b.recordAnswer(ctx, resp)
		}
		if !errors.Is(err, conn.ErrUseUnary) {
			return err
		}
	}
	return b.sendOnNewStream(ctx, ids)
}

func (b *batch) sendOnNewStream(ctx context.Context, ids []clientv3.LeaseID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewLeaseClient(b.conn.Etcd.ActiveConnection()).LeaseKeepAlive(ctx, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	defer func() { _ = stream.CloseSend() }() // otherwise the member logs a failure

	for _, id := range ids {
		if stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) != nil {
			break // Recv returns the reason
		}
	}

	for range ids {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		b.recordAnswer(ctx, resp)
	}
	return nil
}

// recordAnswer records a member's answer to the attempt with this context.
func (b *batch) recordAnswer(ctx context.Context, resp *pb.LeaseKeepAliveResponse) {
	b.conn.NoteMember(ctx, resp.Header)
	outcome := renewal{ttl: time.Duration(resp.TTL) * time.Second}
	if resp.TTL <= 0 {
		b.conn.NoteCluster(resp.Header.GetClusterId()) // a new cluster knows none of the old one's leases
		outcome.err = ErrGone
	}
	b.record(clientv3.LeaseID(resp.ID), outcome)
}

// record records the first outcome of a lease's renewal.
func (b *batch) record(id clientv3.LeaseID, outcome renewal) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, known := b.outcomes[id]; !known {
		b.outcomes[id] = outcome
	}
}

func (b *batch) unanswered(ids []clientv3.LeaseID) (rest []clientv3.LeaseID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range ids {
		if _, known := b.outcomes[id]; !known {
			rest = append(rest, id)
		}
	}
	return rest
}
