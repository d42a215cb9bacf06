package leases

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// A renewal does not go through Raft: whoever believes that it leads answers by itself. A leader that
// wakes from a pause in a minority believes that for up to two election timeouts, and would renew leases
// that its successor is about to end.
//
// So a member passes a renewal on only if a linearizable read has confirmed its view of the leader. Any
// later leader takes office after that read began, and gives each lease its TTL plus an election timeout.
// The read may therefore be up to an election timeout older than the renewal. Half of that is used, which
// leaves room for clocks that differ, and costs two reads a second however many leases there are.
//
// etcd works through the renewals of a stream one after the other, and a stream may carry thousands a
// second. So only those stay in the stream that the member can answer from memory. Each of the others
// gets a goroutine, and is answered when it is done, out of order. It may have to wait for:
//
//   - the confirmation, which takes as long as the member is behind. One read then serves all
//     renewals that have arrived before it began;
//   - the leader, if the member is a follower; see forward.go;
//   - a checkpoint, if the lease has one;
//   - the lease's revocation if it has expired, or the member's backlog if it is unknown.

// maxWaiting limits the goroutines of all streams, each of which takes about 10 KiB. It is enough for
// 10,000 renewals a second during an election. Beyond it, a renewal holds up its stream.
const maxWaiting = 16 << 10

// Renewals holds back each renewal until the member's view of the leader is confirmed, and keeps the
// renewals of one stream from waiting for each other.
type Renewals struct {
	node      *node.Node
	maxAge    time.Duration // of a confirmation
	waiting   chan struct{} // has an element for each goroutine
	forwarder forwarder

	mu        sync.Mutex
	confirmed time.Time // when the last linearizable read that has succeeded began
}

// NewRenewals returns the Renewals of a member with this election timeout. user returns the name of a request's user.
func NewRenewals(n *node.Node, election time.Duration, user func(context.Context) string) *Renewals {
	return &Renewals{node: n, maxAge: election / 2, waiting: make(chan struct{}, maxWaiting), forwarder: forwarder{user: user}}
}

// Stream is the interceptor for streams. It must be the last one, since it calls next for single renewals, too.
func (r *Renewals) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName {
		return next(srv, ss)
	}
	ctx, fail := context.WithCancelCause(ss.Context())
	defer fail(nil)
	err := next(srv, &renewalStream{
		ServerStream: ss,
		renewals:     r,
		lessor:       etcdinternals.Lessor(r.node.Server),
		serve:        func(_ any, single grpc.ServerStream) error { return next(srv, single) },
		ctx:          ctx,
		fail:         fail,
		sending:      make(chan struct{}, 1),
	})
	if err != nil && ctx.Err() != nil && ss.Context().Err() == nil {
		return context.Cause(ctx)
	}
	return err
}

// renewalStream is a client's stream as etcd sees it: without the renewals that would have to wait.
type renewalStream struct {
	grpc.ServerStream
	renewals *Renewals
	lessor   lease.Lessor
	serve    grpc.StreamHandler // etcd's handler, which returns when the stream's context ends

	ctx  context.Context
	fail context.CancelCauseFunc // ends the stream with the error of a renewal, as etcd does

	aside   sync.WaitGroup // the goroutines, which end with ctx
	sending chan struct{}  // has an element during SendMsg, which may wait for the client
}

func (s *renewalStream) Context() context.Context { return s.ctx }

// RecvMsg returns the next renewal that needs no waiting, and sets aside those before it.
func (s *renewalStream) RecvMsg(msg any) error {
	for {
		if err := s.ServerStream.RecvMsg(msg); err != nil {
			if errors.Is(err, io.EOF) { // the client has sent its last renewal, and waits for the answers
				s.aside.Wait()
				return cmp.Or(s.ctx.Err(), err)
			}
			return err
		}
		id, arrived := msg.(*pb.LeaseKeepAliveRequest).ID, time.Now()
		if s.renewals.isConfirmed(arrived) && renewsFromMemory(s.lessor, lease.LeaseID(id)) {
			return nil
		}
		select {
		case s.renewals.waiting <- struct{}{}:
		default:
			return s.renewals.confirmLeader(s.ctx, arrived)
		}
		s.aside.Go(func() {
			defer func() { <-s.renewals.waiting }()
			if err := s.renew(id, arrived); err != nil {
				s.fail(err)
			}
		})
	}
}

// renew answers a renewal that has been set aside.
func (s *renewalStream) renew(id int64, arrived time.Time) error {
	r := s.renewals
	for {
		if err := r.confirmLeader(s.ctx, arrived); err != nil {
			return err
		}
		newLeader := r.node.Server.LeaderChangedNotify()
		if r.node.IsLeader() {
			return s.serve(nil, &singleRenewal{ServerStream: s, id: id})
		}
		resp, err := r.forwarder.forward(s.ctx, newLeader, s.serve, id)
		if err == nil {
			return s.SendMsg(resp)
		}
		if !wait.Closed(newLeader) {
			return err
		}
	}
}

// SendMsg may be called from several goroutines.
func (s *renewalStream) SendMsg(msg any) error {
	s.sending <- struct{}{}
	defer func() { <-s.sending }()
	return s.ServerStream.SendMsg(msg)
}

// singleRenewal is a stream of one renewal, whose answer goes to the client's stream.
type singleRenewal struct {
	grpc.ServerStream
	id       int64
	received bool
}

func (s *singleRenewal) RecvMsg(msg any) error {
	if s.received {
		return io.EOF
	}
	s.received = true
	msg.(*pb.LeaseKeepAliveRequest).ID = s.id
	return nil
}

// RenewOne renews a lease through a handler of LeaseKeepAlive, as if the renewal had come on a stream of its own with ctx.
func RenewOne(ctx context.Context, handle grpc.StreamHandler, id int64) (*pb.LeaseKeepAliveResponse, error) {
	caller := localStream{ctx: ctx, answer: make(chan *pb.LeaseKeepAliveResponse, 1)}
	err := handle(nil, &singleRenewal{ServerStream: caller, id: id})
	select {
	case resp := <-caller.answer:
		return resp, nil
	default:
		return nil, cmp.Or(err, rpctypes.ErrGRPCStopped) // without an error, the answer's stream has ended
	}
}

// localStream takes the answer to one renewal. The handler may still send that after it has returned.
type localStream struct {
	grpc.ServerStream // nil: renewals have no headers
	ctx               context.Context
	answer            chan *pb.LeaseKeepAliveResponse
}

func (s localStream) Context() context.Context { return s.ctx }

func (s localStream) SendMsg(msg any) error {
	s.answer <- msg.(*pb.LeaseKeepAliveResponse)
	return nil
}

// renewsFromMemory reports whether the member is the leader, and has a lease that has neither expired nor a checkpoint.
func renewsFromMemory(lessor lease.Lessor, id lease.LeaseID) bool {
	l := lessor.Lookup(id)
	return l != nil && !l.Demoted() && l.Remaining() > 0 && !etcdinternals.HasCheckpoint(lessor, l)
}

// confirmLeader returns when the member's view of the leader is recent enough for a renewal that has
// arrived at the given time.
func (r *Renewals) confirmLeader(ctx context.Context, arrived time.Time) error {
	for !r.isConfirmed(arrived) {
		began := time.Now()
		if r.node.Server.LinearizableReadNotify(ctx) == nil {
			r.confirm(began)
			break
		}
		if !wait.Sleep(ctx, node.RetryDelay) || wait.Closed(r.node.Server.StoppingNotify()) {
			return rpctypes.ErrGRPCNoLeader
		}
	}
	return nil
}

// isConfirmed reports whether confirmLeader would return at once.
func (r *Renewals) isConfirmed(arrived time.Time) bool {
	if r.node.OnlyVoter() { // nobody can succeed it, and a read would wait for a defragmentation
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.confirmed.After(arrived.Add(-r.maxAge))
}

func (r *Renewals) confirm(began time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if began.After(r.confirmed) {
		r.confirmed = began
	}
}
