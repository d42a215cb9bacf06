package cluster

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/cluster/internal/gate"
	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// txnStreams serves the long-lived gRPC streams on which Go clients send transactions and lease renewals, to save the
// cost of a unary call for each. Package txnstream defines the messages.
//
// A stream is only a transport. Each transaction runs in its own goroutine, and passes through the member's unary
// interceptors with the stream's metadata, so they treat it exactly like a call of Txn. Likewise, each renewal passes
// through the stream interceptors as if it were a LeaseKeepAlive stream with one message.
//
// etcd's own interceptors see only the stream as a whole. They refuse it on a learner and count its messages, but do
// not count or log those as calls of Txn.
type txnStreams struct {
	call  grpc.UnaryHandler  // etcd's Txn, wrapped in the interceptors
	renew grpc.StreamHandler // LeaseKeepAlive, wrapped in the interceptors

	// gRPC limits the concurrent calls of a connection, but counts a stream as one call, although it can have
	// txnstream.MaxUnanswered requests in flight. To keep that limit, a connection gets only perConnection streams.
	// Further streams wait to be accepted, and their clients use unary calls meanwhile.
	byConnection  wait.KeyedSemaphore
	perConnection int
}

// newTxnStreams returns a member's stream service. maxCalls is the limit on the concurrent calls of one connection.
func newTxnStreams(n *node.Node, forCalls []grpc.UnaryServerInterceptor, forStreams []grpc.StreamServerInterceptor,
	maxCalls uint32) *txnStreams {
	return &txnStreams{
		call:          txnHandler(n, forCalls),
		renew:         renewalHandler(forStreams),
		perConnection: max(1, int(maxCalls)/txnstream.MaxUnanswered),
	}
}

// txnHandler returns etcd's handler for Txn, wrapped in the interceptors.
func txnHandler(n *node.Node, interceptors []grpc.UnaryServerInterceptor) grpc.UnaryHandler {
	etcd := sync.OnceValue(func() pb.KVServer { return v3rpc.NewQuotaKVServer(n.Server) }) // n.Server is set when etcd starts
	handle := func(ctx context.Context, req any) (any, error) { return etcd().Txn(ctx, req.(*pb.TxnRequest)) }

	info := &grpc.UnaryServerInfo{FullMethod: pb.KV_Txn_FullMethodName}
	for _, intercept := range slices.Backward(interceptors) {
		next := handle
		handle = func(ctx context.Context, req any) (any, error) { return intercept(ctx, req, info, next) }
	}
	return handle
}

// renewalHandler chains the interceptors into a handler for LeaseKeepAlive. The last interceptor must answer the renewal itself.
func renewalHandler(interceptors []grpc.StreamServerInterceptor) grpc.StreamHandler {
	var handle grpc.StreamHandler
	info := &grpc.StreamServerInfo{FullMethod: pb.Lease_LeaseKeepAlive_FullMethodName, IsClientStream: true, IsServerStream: true}
	for _, intercept := range slices.Backward(interceptors) {
		next := handle
		handle = func(srv any, stream grpc.ServerStream) error { return intercept(srv, stream, info, next) }
	}
	return handle
}

// Register adds the stream service to a gRPC server.
func (streams *txnStreams) Register(server *grpc.Server) {
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: txnstream.Service,
		Streams:     []grpc.StreamDesc{{StreamName: txnstream.Method, Handler: streams.serve, ClientStreams: true, ServerStreams: true}},
	}, nil)
}

// serve serves one stream, until its client leaves or the member ends it, as it does when it shuts down.
func (streams *txnStreams) serve(_ any, stream grpc.ServerStream) error {
	from, _ := peer.FromContext(stream.Context())
	release, err := streams.byConnection.Acquire(stream.Context(), from.Addr.String(), streams.perConnection)
	if err != nil {
		return status.FromContextError(err).Err()
	}
	defer release()

	if err := stream.SendHeader(metadata.Pairs(txnstream.Accepted, "true")); err != nil {
		return err
	}

	// A member that shuts down cancels its streams at once, but gives unary calls time to finish. The transactions on
	// this stream should get that time too, so their context is detached from the stream's. It is canceled when receive
	// returns, normally because the client has closed the stream.
	ctx, cancel := context.WithCancel(context.WithoutCancel(stream.Context()))
	defer cancel()
	s := &txnStream{
		ServerStream: stream,
		service:      streams,
		unanswered:   make(chan struct{}, txnstream.MaxUnanswered),
	}

	receiving, stop := context.WithCancelCause(stream.Context())
	go func() { // exits at the latest when serve returns
		stop(s.receive(ctx))
		cancel()
	}()
	<-receiving.Done()

	// Wait for the requests in flight. Taking each slot as it is freed keeps new requests from starting.
	for range cap(s.unanswered) {
		s.unanswered <- struct{}{}
	}

	if err := context.Cause(receiving); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// txnStream is the member's side of one stream.
type txnStream struct {
	grpc.ServerStream
	service    *txnStreams
	unanswered chan struct{} // a semaphore; each request in flight holds one slot

	mu      sync.Mutex
	answers []txnstream.Response // waiting to be sent
	sending bool
}

// send sends an answer, or queues it for the goroutine that is already sending, since gRPC allows only one sender at a
// time. If each goroutine waited for a mutex to send its own answer, every handoff would wait for the scheduler on a
// busy member.
func (s *txnStream) send(answer txnstream.Response) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.answers = append(s.answers, answer)
	if s.sending {
		return
	}

	s.sending = true
	for len(s.answers) > 0 {
		answers := s.answers
		s.answers = nil
		s.mu.Unlock()
		for _, answer := range answers {
			_ = s.SendMsg(wrapperspb.Bytes(answer.Append(nil))) // an error ends the stream
			<-s.unanswered
		}
		s.mu.Lock()
	}
	s.sending = false
}

// receive reads the stream's requests, and starts each with ctx. It returns when it cannot read another request.
func (s *txnStream) receive(ctx context.Context) error {
	// The shedder reads a request's class from the metadata, as it does for a unary call. On a stream the class comes
	// with each message, so there is one context for each class. Marking them as reusable saves the gate from deriving
	// a new context for every request.
	urgent := gate.ReusableContext(classified(ctx, keys.ClassUrgent))
	sheddable := gate.ReusableContext(classified(ctx, keys.ClassNew))
	var message wrapperspb.BytesValue

	for {
		if err := s.RecvMsg(&message); err != nil {
			return err
		}
		req, err := txnstream.ParseRequest(message.Value, admission.Unmarshal)
		unknown := errors.Is(err, txnstream.ErrUnknownForm) // sent by a newer client
		if err != nil && !unknown {
			return status.Error(codes.InvalidArgument, err.Error())
		}

		select {
		case s.unanswered <- struct{}{}:
		case <-s.Context().Done():
			// The stream is ending, so drop this request. Do not return: that would cancel the requests in flight,
			// which may still finish. If the client has left, the next read fails anyway.
			continue
		}

		switch {
		case unknown:
			go s.send(txnstream.Response{ID: req.ID, Err: err})
		case req.Renewal != nil:
			go s.answerRenewal(ctx, req)
		case req.Sheddable:
			go s.answer(sheddable, req)
		default:
			go s.answer(urgent, req)
		}
	}
}

// answer runs the transaction of a request, and sends the response.
func (s *txnStream) answer(ctx context.Context, req txnstream.Request) {
	txnstream.GrowStack()
	result, err := s.service.call(ctx, req.Transaction())
	resp, _ := result.(*pb.TxnResponse)
	s.send(req.Response(resp, err))
}

// answerRenewal renews the lease of a request, and sends the response.
func (s *txnStream) answerRenewal(ctx context.Context, req txnstream.Request) {
	txnstream.GrowStack()
	resp, err := leases.RenewOne(ctx, s.service.renew, req.Renewal.ID)
	s.send(txnstream.Response{ID: req.ID, Renewal: resp, Err: err})
}

// classified returns a copy of ctx whose incoming metadata has the given request class; see isSheddable.
func classified(ctx context.Context, class string) context.Context {
	md, _ := metadata.FromIncomingContext(ctx) // a copy
	md.Set(keys.RequestClass, class)
	return metadata.NewIncomingContext(ctx, md)
}
