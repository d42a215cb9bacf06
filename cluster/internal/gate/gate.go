// Package gate decides whether a member's current state lets it accept a request, and on whose behalf
// the request is made. Package admission then checks the request itself.
package gate

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/raft/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Gate admits, delays or refuses the gRPC requests of clients.
//
//	starting ──Open──▶ open ──Drain──▶ draining ──Stop──▶ stopped
//	                   │  ▲
//	               Pause  Resume
//	                   ▼  │
//	                  paused
//
// While the member is starting, requests wait for the gate to open. A shutdown has two steps. Drain refuses
// new requests and ends the streams, which would otherwise last as long as their clients, but lets unary calls finish.
// Stop then cancels the calls that remain. Pause refuses and cancels everything too, but only until Resume: package stall
// uses it while the member is stalled, as it is when its disk hangs.
//
// A request that the gate cancels gets ErrGRPCStopped. Its code, Unavailable, makes etcd's client try another member,
// and leaves open whether a write took effect. A call that was never admitted gets admission.ErrNotAdmitted, which says
// that it had no effect.
type Gate struct {
	leader *leaderWatch

	// These are set by Open.
	clusterID uint64
	stopping  <-chan struct{} // closed when etcd begins to stop

	opened  chan struct{} // closed by Open
	drained chan struct{} // closed when draining begins
	idle    chan struct{} // closed when draining and no request is left

	mu       sync.Mutex
	running  int // number of calls and streams in progress
	draining bool
	paused   bool
	streams  context.Context // ends with Drain and Pause
	calls    context.Context // ends with Stop and Pause

	endStreams, endCalls context.CancelFunc
}

// New returns a gate that is not open yet, for a member with this election timeout.
func New(election time.Duration) *Gate {
	g := &Gate{
		leader:  newLeaderWatch(election),
		opened:  make(chan struct{}),
		drained: make(chan struct{}),
		idle:    make(chan struct{}),
	}
	g.resetContexts()
	return g
}

func (g *Gate) resetContexts() {
	g.calls, g.endCalls = context.WithCancel(context.Background())
	g.streams, g.endStreams = context.WithCancel(g.calls)
}

// Open lets requests in. It is called once, when etcd is ready.
func (g *Gate) Open(clusterID uint64, stopping <-chan struct{}) {
	g.clusterID = clusterID
	g.stopping = stopping
	close(g.opened)
}

// Drain refuses new requests and ends all streams. It then waits until no request is left, or timeout has passed.
func (g *Gate) Drain(timeout time.Duration) {
	g.beginDraining()
	_ = wait.For(g.idle, timeout)
}

// Stop cancels all requests, and waits until they have returned or timeout has passed. It waits because a read that is
// still running panics when etcd closes its database.
func (g *Gate) Stop(timeout time.Duration) {
	g.beginDraining()
	g.mu.Lock()
	g.endCalls()
	g.mu.Unlock()
	_ = wait.For(g.idle, timeout)
}

// Pause cancels all requests, and refuses new ones until Resume. It does not wait for them to return, because whatever
// has stalled the member may be blocking them too.
func (g *Gate) Pause() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = true
	g.endCalls()
}

// Resume undoes Pause.
func (g *Gate) Resume() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = false
	if !g.draining {
		g.resetContexts()
	}
}

func (g *Gate) beginDraining() {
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

// enter waits for the gate to open, and admits a request. It returns the contexts that end when the gate ends its
// streams and its calls. Unless it returns an error, the caller must call leave.
func (g *Gate) enter(ctx context.Context) (streams, calls context.Context, err error) {
	select {
	case <-g.opened:
	case <-g.drained:
	case <-ctx.Done():
		return nil, nil, status.FromContextError(ctx.Err()).Err()
	}

	g.mu.Lock()
	if g.paused && !g.draining {
		g.mu.Unlock()
		return nil, nil, refusal(ctx, stalledDelay)
	}
	defer g.mu.Unlock()
	if g.draining {
		return nil, nil, rpctypes.ErrGRPCStopped
	}
	g.running++
	return g.streams, g.calls, nil
}

func (g *Gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running--
	if g.draining && g.running == 0 {
		close(g.idle)
	}
}

// Unary is the gate's interceptor for unary calls.
//
// It answers a request for [keys.ClusterIDOnly] itself, before admission can ask for a login. A login is valid in only
// one cluster, so a client must be able to learn the ID without one.
func (g *Gate) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (resp any, err error) {
	if asksForClusterID(ctx, req) && wait.Closed(g.opened) {
		return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: g.clusterID}}, nil
	}

	defer g.recoverIfStopping(&err)
	_, calls, err := g.enter(ctx)
	if err != nil {
		if errors.Is(err, rpctypes.ErrGRPCStopped) {
			err = admission.ErrNotAdmitted
		}
		return nil, err
	}
	defer g.leave()

	ctx, cancel := withCancelOn(ctx, calls)
	defer cancel()
	resp, err = g.withLeader(ctx, req, next)
	if err != nil && status.Convert(err).Message() == raft.ErrProposalDropped.Error() {
		err = admission.ErrNotAdmitted // leadership is being transferred: Raft has not accepted the request
	}
	return resp, stoppedIf(err, calls)
}

func asksForClusterID(ctx context.Context, req any) bool {
	_, ok := req.(*pb.StatusRequest)
	return ok && len(metadata.ValueFromIncomingContext(ctx, keys.ClusterIDOnly)) > 0
}

// withLeader passes a request to next. A request that needs a leader first waits for an election in progress. It is
// canceled if the member is left without a leader, or if it is still unanswered soon after the leader has changed.
func (g *Gate) withLeader(ctx context.Context, req any, next grpc.UnaryHandler) (any, error) {
	if !needsLeader(req) {
		return next(ctx, req)
	}

	calls, err := g.leader.await(ctx)
	if err != nil {
		return nil, err
	}

	ctx, cancel := withCancelOn(ctx, calls)
	defer cancel()
	resp, err := next(ctx, req)
	if err != nil && calls.Err() != nil {
		err = context.Cause(calls) // as with ErrGRPCStopped, a write may or may not have taken effect
	}
	return resp, err
}

// Stream is the gate's interceptor for streams.
func (g *Gate) Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	defer g.recoverIfStopping(&err)
	streams, _, err := g.enter(ss.Context())
	if err != nil {
		return err
	}
	defer g.leave()

	ctx, cancel := withCancelOn(ss.Context(), streams)
	defer cancel()
	return stoppedIf(next(srv, contextStream{ss, ctx}), streams)
}

// recoverIfStopping turns a panic into an error if etcd is stopping. When the member is removed from the cluster, etcd
// stops by itself and closes its database, and the reads that are still running panic.
func (g *Gate) recoverIfStopping(err *error) {
	switch p := recover(); {
	case p == nil:
	case wait.Closed(g.stopping):
		*err = rpctypes.ErrGRPCStopped
	default:
		panic(p)
	}
}

type contextStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s contextStream) Context() context.Context { return s.ctx }

// stoppedIf replaces a request's error with ErrGRPCStopped if outer has ended.
func stoppedIf(err error, outer context.Context) error {
	if err != nil && outer.Err() != nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}
