package grpcfault

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Intercept returns the options that apply an interceptor both to a client's unary calls and to the requests on its stream.
func Intercept(intercept grpc.UnaryClientInterceptor) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(intercept), grpc.WithChainStreamInterceptor(OnStream(intercept))}
}

// RefuseStream returns an option that refuses a client's stream, as a plain etcd does. The client then sends unary calls.
func RefuseStream() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		if method == txnstream.FullMethod {
			return nil, status.Error(codes.Unimplemented, "unknown service")
		}
		return open(ctx, desc, conn, method, opts...)
	})
}

// OnStream applies a unary interceptor to the requests on a client's stream; see package txnstream.
//
// The interceptor sees each request as a Txn or LeaseKeepAlive call with the stream's context. Each time it invokes the
// call, the request is sent in its original form: on the client's stream while that is open, and on a new stream afterward.
func OnStream(intercept grpc.UnaryClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		open := func(ctx context.Context) (grpc.ClientStream, error) {
			return streamer(ctx, desc, conn, method, opts...)
		}
		if method != txnstream.FullMethod {
			return open(ctx)
		}

		ctx, cancel := context.WithCancel(ctx)
		stream, err := open(ctx)
		if err != nil {
			cancel()
			return nil, err
		}

		return &relay{
			ClientStream: stream,
			ctx:          ctx,
			cancel:       cancel,
			conn:         conn,
			intercept:    intercept,
			open:         open,
			upstream:     newUpstream(stream),
			answers:      make(chan txnstream.Response),
		}, nil
	}
}

// streamed describes a request on a stream. It is stored under streamedKey in the context that the interceptor sees.
type streamed struct {
	on          *relay
	isShort     bool
	isSheddable bool
}

type streamedKey struct{}

// Streamed reports whether the call with this context stands for a request on a stream.
func Streamed(ctx context.Context) bool { return ctx.Value(streamedKey{}) != nil }

// StreamedShort reports whether the call with this context stands for a short transaction on a stream.
func StreamedShort(ctx context.Context) bool {
	request, _ := ctx.Value(streamedKey{}).(streamed)
	return request.isShort
}

// StreamedSheddable reports whether the call with this context stands for a request on a stream that is marked as sheddable.
func StreamedSheddable(ctx context.Context) bool {
	request, _ := ctx.Value(streamedKey{}).(streamed)
	return request.isSheddable
}

// BreakStream ends the stream of the request with this context, which fails all requests on it. It has no effect on a unary call.
func BreakStream(ctx context.Context) {
	if request, ok := ctx.Value(streamedKey{}).(streamed); ok {
		request.on.cancel()
	}
}

// relay is the stream that the client sees.
type relay struct {
	grpc.ClientStream
	ctx    context.Context
	cancel context.CancelFunc

	conn      *grpc.ClientConn
	intercept grpc.UnaryClientInterceptor
	open      func(context.Context) (grpc.ClientStream, error)

	upstream *upstream
	answers  chan txnstream.Response
}

func (r *relay) SendMsg(m any) error {
	req, err := txnstream.ParseRequest(m.(*wrapperspb.BytesValue).Value, proto.Unmarshal)
	if err == nil {
		go r.pass(req)
	}
	return err
}

func (r *relay) RecvMsg(m any) error {
	select {
	case answer := <-r.answers:
		m.(*wrapperspb.BytesValue).Value = answer.Append(nil)
		return nil
	case <-r.upstream.ended:
		return errBroken
	}
}

// pass sends a request through the interceptor, and hands its answer to the client.
func (r *relay) pass(req txnstream.Request) {
	ctx := context.WithValue(r.ctx, streamedKey{}, streamed{on: r, isShort: req.Short != nil, isSheddable: req.Sheddable})
	answer := txnstream.Response{ID: req.ID}
	if req.Renewal != nil {
		answer.Renewal = new(pb.LeaseKeepAliveResponse)
		answer.Err = r.intercept(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, req.Renewal, answer.Renewal, r.conn, r.invoker(req))
	} else {
		answer.Txn = new(pb.TxnResponse)
		answer.Err = r.intercept(ctx, pb.KV_Txn_FullMethodName, req.Transaction(), answer.Txn, r.conn, r.invoker(req))
	}

	if answer.Err == nil && req.Short != nil && len(answer.Txn.Responses) == 0 { // the member has given the short answer
		answer = txnstream.Response{ID: req.ID, Revision: answer.Txn.Header.Revision}
	}

	select {
	case r.answers <- answer:
	case <-r.upstream.ended:
	}
}

// invoker returns the function with which the interceptor delivers a request.
func (r *relay) invoker(req txnstream.Request) grpc.UnaryInvoker {
	return func(ctx context.Context, _ string, _, reply any, _ *grpc.ClientConn, _ ...grpc.CallOption) error {
		resp, err := r.deliver(ctx, req)
		if err == nil {
			proto.Reset(reply.(proto.Message))
			proto.Merge(reply.(proto.Message), resp)
		}
		return err
	}
}

// deliver sends a request to a member, and waits for the answer.
func (r *relay) deliver(ctx context.Context, req txnstream.Request) (proto.Message, error) {
	if r.ctx.Err() == nil {
		return r.upstream.roundTrip(ctx, req)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.open(ctx)
	if err != nil {
		return nil, err
	}
	return newUpstream(stream).roundTrip(ctx, req)
}

// upstream is a stream to a member. It renumbers the requests, since the same request may be delivered several times.
type upstream struct {
	stream grpc.ClientStream
	ended  chan struct{}

	sending sync.Mutex
	mu      sync.Mutex
	waiting []chan txnstream.Response // answer channels, indexed by request ID
}

func newUpstream(stream grpc.ClientStream) *upstream {
	u := &upstream{stream: stream, ended: make(chan struct{})}
	go u.receive()
	return u
}

func (u *upstream) receive() {
	defer close(u.ended)
	var message wrapperspb.BytesValue
	for u.stream.RecvMsg(&message) == nil {
		answer, err := txnstream.ParseResponse(message.Value)
		if err != nil {
			return
		}
		u.mu.Lock()
		u.waiting[answer.ID] <- answer
		u.mu.Unlock()
	}
}

func (u *upstream) roundTrip(ctx context.Context, req txnstream.Request) (proto.Message, error) {
	answers := make(chan txnstream.Response, 1)
	u.mu.Lock()
	req.ID = uint64(len(u.waiting))
	u.waiting = append(u.waiting, answers)
	u.mu.Unlock()

	u.sending.Lock()
	_ = u.stream.SendMsg(wrapperspb.Bytes(req.Append(nil))) // an error ends the stream
	u.sending.Unlock()

	select {
	case answer := <-answers:
		if answer.Renewal != nil {
			return answer.Renewal, nil
		}
		return answer.TxnResponse()
	case <-u.ended:
		return nil, errBroken
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
}
