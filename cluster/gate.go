package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/raft/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/admission"
)

// gate admits, delays or refuses the gRPC requests of clients.
//
//	closed ──open──▶ open ──drain──▶ draining ──cut──▶ cut
//	                 │  ▲
//	               shut reopen
//	                 ▼  │
//	                 shut
//
// While it is closed, requests wait. drain ends streams, which would last as long as their
// clients, and refuses new requests; cut ends all others. shut does both, until the member
// can serve again, see watchStalls.
//
// Requests that are ended get ErrGRPCStopped: its code, Unavailable, makes etcd's client try
// another member, and leaves open whether a write took effect. Requests that were never
// admitted get admission.ErrNotAdmitted.
type gate struct {
	following *following
	stopping  func() bool // has etcd begun to stop? Set before open; nil: no

	opened  chan struct{} // closed by open
	drained chan struct{} // closed when draining begins
	idle    chan struct{} // closed when draining and no request is left

	mu       sync.Mutex
	running  int // requests and streams inside
	draining bool
	isShut   bool
	streams  context.Context // ends with drain and shut
	calls    context.Context // ends with cut and shut

	endStreams, endCalls context.CancelFunc
}

func newGate(election time.Duration) *gate {
	g := &gate{opened: make(chan struct{}), drained: make(chan struct{}), idle: make(chan struct{}), following: newFollowing(election)}
	g.renew()
	return g
}

func (g *gate) renew() {
	g.calls, g.endCalls = context.WithCancel(context.Background())
	g.streams, g.endStreams = context.WithCancel(g.calls)
}

// open is called once.
func (g *gate) open() { close(g.opened) }

// drain waits until no request is left, or limit has passed.
func (g *gate) drain(limit time.Duration) {
	g.refuse()
	_ = wait(g.idle, limit)
}

// cut cancels all requests, and waits for them until limit has passed: a read panics if etcd
// closes its database in the meantime.
func (g *gate) cut(limit time.Duration) {
	g.refuse()
	g.mu.Lock()
	g.endCalls()
	g.mu.Unlock()
	_ = wait(g.idle, limit)
}

// shut cancels all requests, and refuses new ones until reopen. It does not wait, since
// requests may hang as the member does.
func (g *gate) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isShut = true
	g.endCalls()
}

func (g *gate) reopen() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isShut = false
	if !g.draining {
		g.renew()
	}
}

func (g *gate) refuse() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.draining {
		return
	}
	g.draining = true
	close(g.drained)
	g.endStreams()
	if g.running == 0 {
		close(g.idle)
	}
}

// enter returns the contexts with which a stream and a call end.
func (g *gate) enter(ctx context.Context) (streams, calls context.Context, err error) {
	select {
	case <-g.opened:
	case <-g.drained:
	case <-ctx.Done():
		return nil, nil, status.FromContextError(ctx.Err()).Err()
	}
	g.mu.Lock()
	if g.isShut && !g.draining {
		g.mu.Unlock()
		return nil, nil, refusal(ctx, shutPause)
	}
	defer g.mu.Unlock()
	if g.draining {
		return nil, nil, rpctypes.ErrGRPCStopped
	}
	g.running++
	return g.streams, g.calls, nil
}

func (g *gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running--
	if g.draining && g.running == 0 {
		close(g.idle)
	}
}

func (g *gate) options() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(g.stream)}
}

func (g *gate) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (resp any, err error) {
	defer g.survive(&err)
	_, calls, err := g.enter(ctx)
	if err != nil {
		if errors.Is(err, rpctypes.ErrGRPCStopped) {
			err = admission.ErrNotAdmitted
		}
		return nil, err
	}
	defer g.leave()
	ctx, cancel := within(ctx, calls)
	defer cancel()
	resp, err = g.led(ctx, req, next)
	if status.Convert(err).Message() == raft.ErrProposalDropped.Error() {
		err = admission.ErrNotAdmitted // leadership is being transferred: Raft has not accepted the request
	}
	return resp, reason(err, calls)
}

// led passes a request on. If it needs a leader, it is canceled when there is none.
func (g *gate) led(ctx context.Context, req any, next grpc.UnaryHandler) (any, error) {
	if !needsLeader(req) {
		return next(ctx, req)
	}
	calls, err := g.following.admit(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := within(ctx, calls)
	defer cancel()
	resp, err := next(ctx, req)
	if err != nil && calls.Err() != nil {
		err = rpctypes.ErrGRPCNoLeader // like ErrGRPCStopped, it leaves open whether a write took effect
	}
	return resp, err
}

func (g *gate) stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	defer g.survive(&err)
	streams, _, err := g.enter(ss.Context())
	if err != nil {
		return err
	}
	defer g.leave()
	ctx, cancel := within(ss.Context(), streams)
	defer cancel()
	return reason(next(srv, gatedStream{ss, ctx}), streams)
}

// survive turns a panic into an error if etcd is stopping: when the member is removed, etcd
// closes its database under running reads.
func (g *gate) survive(err *error) {
	switch p := recover(); {
	case p == nil:
	case g.stopping != nil && g.stopping():
		*err = rpctypes.ErrGRPCStopped
	default:
		panic(p)
	}
}

type gatedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s gatedStream) Context() context.Context { return s.ctx }

// within returns a child of ctx that also ends with outer.
func within(ctx, outer context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(outer, cancel)
	return ctx, func() { stop(); cancel() }
}

// reason replaces the error of a request that ended with outer.
func reason(err error, outer context.Context) error {
	if err != nil && outer.Err() != nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}
