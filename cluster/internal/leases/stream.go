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
)

// A LeaseKeepAlive stream may carry thousands of renewals a second, and one that has to wait must not delay the rest.
// Those that the member can answer from memory are answered in order. Each of the others is set aside in a goroutine,
// and is answered when it is done. It may have to wait for:
//
//   - the poll that confirms the leader, which takes a round trip, or as long as an election; see confirm.go;
//   - the leader's answer, if the member is a follower; see forward.go;
//   - a write to the Raft log, if the lease has a checkpoint; see checkpoint.go;
//   - the lease's revocation, if it has expired;
//   - the member to catch up with the log, if it does not know the lease.

// maxWaiting limits the renewals that are set aside, over all streams. Each has a goroutine, which takes about 10 KiB.
// The limit is enough for 10,000 renewals a second during an election. Beyond it, a renewal that has to wait blocks the
// later ones on its stream.
const maxWaiting = 16 << 10

// Stream is the interceptor for streams. It must be the last one, because it serves LeaseKeepAlive without calling next.
func (r *Renewals) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName {
		return next(srv, ss)
	}

	ctx, end := context.WithCancelCause(ss.Context())
	defer end(nil)
	s := &renewalStream{ServerStream: ss, renewals: r, end: end, sending: make(chan struct{}, 1)}
	go func() { end(s.receive(ctx)) }() // RecvMsg does not return when ctx ends, but it does when Stream has returned

	<-ctx.Done()
	if err := cmp.Or(ss.Context().Err(), context.Cause(ctx)); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// renewalStream is a client's stream of renewals.
type renewalStream struct {
	grpc.ServerStream
	renewals *Renewals
	end      context.CancelCauseFunc // ends the stream with the error of a renewal, as etcd does

	aside   sync.WaitGroup // tracks the background renewals, which end with the stream's context
	sending chan struct{}  // a lock held during SendMsg, which may block on the client
}

// receive answers the renewals of the stream. It returns io.EOF once the client has stopped sending and all are answered.
func (s *renewalStream) receive(ctx context.Context) error {
	r := s.renewals
	for {
		var request pb.LeaseKeepAliveRequest
		if err := s.RecvMsg(&request); err != nil {
			if errors.Is(err, io.EOF) {
				s.aside.Wait()
			}
			return err
		}

		id := lease.LeaseID(request.ID)
		arrived := time.Now()
		if r.renewsAtOnce(id, arrived) {
			s.answer(ctx, id, arrived)
			continue
		}

		select {
		case r.waiting <- struct{}{}:
			s.aside.Go(func() {
				defer func() { <-r.waiting }()
				s.answer(ctx, id, arrived)
			})
		default:
			// sim:reached leases: a renewal holds up its stream
			s.answer(ctx, id, arrived) // holds up the stream
		}
	}
}

// answer renews a lease and sends the answer, or ends the stream.
func (s *renewalStream) answer(ctx context.Context, id lease.LeaseID, arrived time.Time) {
	response, err := s.renewals.renew(ctx, id, arrived)
	if err != nil {
		s.end(err)
		return
	}

	s.sending <- struct{}{}
	defer func() { <-s.sending }()
	if err := s.SendMsg(response); err != nil {
		s.end(err)
	}
}

// RenewOne renews one lease by calling handle, a handler of LeaseKeepAlive, with a stream that has the context ctx and
// only that renewal. A renewal that arrives on a stream of transactions thus passes the same interceptors as any other.
func RenewOne(ctx context.Context, handle grpc.StreamHandler, id int64) (*pb.LeaseKeepAliveResponse, error) {
	stream := &singleRenewal{ctx: ctx, id: id, answer: make(chan *pb.LeaseKeepAliveResponse, 1)}
	err := handle(nil, stream)
	select {
	case response := <-stream.answer:
		return response, nil
	default:
		return nil, cmp.Or(err, rpctypes.ErrGRPCStopped) // the stream has ended without an answer
	}
}

// singleRenewal is a stream of one renewal. The handler may still send the answer after it has returned.
type singleRenewal struct {
	grpc.ServerStream // nil: renewals have no headers

	ctx      context.Context
	id       int64
	received bool
	answer   chan *pb.LeaseKeepAliveResponse
}

func (s *singleRenewal) Context() context.Context { return s.ctx }

func (s *singleRenewal) RecvMsg(msg any) error {
	if s.received {
		return io.EOF
	}
	s.received = true
	msg.(*pb.LeaseKeepAliveRequest).ID = s.id
	return nil
}

func (s *singleRenewal) SendMsg(msg any) error {
	s.answer <- msg.(*pb.LeaseKeepAliveResponse)
	return nil
}
