//go:build sim

package main

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"
	_ "unsafe" // for go:linkname

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/sim/bubble"
)

// TCP neither repeats nor reorders, but proxies and service meshes do. This file simulates a proxy
// between each client and the cluster. The proxy sees individual requests, so it also aims faults at
// the gap between two requests, where races occur.

// maxLateness is how long after a request its duplicate may be sent.
const maxLateness = 10 * time.Second

var (
	errReset       = status.Error(codes.Unavailable, "upstream connection reset")
	errNotAdmitted = status.Error(codes.Unavailable, "there is no connection available") // as from a member that is about to stop
)

// proxy is the state of one client's proxy. Each counter is the number of active faults of that kind.
type proxy struct {
	duplicates int // requests are repeated
	losses     int // answers are lost
	refusals   int // writes are refused, as if the user had lost a right

	// Until heldUntil, writes are held back and renewals get no answer, while reads pass.
	heldUntil     history.Time
	refusesRevoke bool // whether revocations are refused meanwhile

	// Until holdsBackUntil, the client delays its duplicates by seconds, because a member was overloaded.
	// A lost answer would then cause a long delay, so no request is disturbed.
	holdsBackUntil history.Time
}

// overloadMemory is how long a client remembers an overload, on the slowest clock.
const overloadMemory = 10500 * time.Millisecond

// request is a call on its way through a proxy.
type request struct {
	write  bool
	sealed bool // the request is a transaction from a session's committer
	revoke bool
	grant  bool // the request is for a new lease

	pending bool // whether a duplicate may be applied after the request has been answered

	// send sends the request. If wanted is false, it discards the answer.
	send func(ctx context.Context, wanted bool) error
}

// duplicate sends the request, and drops the answer.
func (r *request) duplicate(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	if r.send(ctx, false) != nil {
		r.pending = true
	}
}

// duplicateLater sends the request after its caller has moved on.
func (r *request) duplicateLater(ctx context.Context) {
	r.pending = true
	time.AfterFunc(upTo(2*time.Millisecond, time.Second, maxLateness), func() { r.duplicate(ctx) })
}

// relay passes a request on, under the faults that are active.
func (p *proxy) relay(ctx context.Context, r *request) error {
	held := p.heldUntil.Sub(history.Now())
	switch {
	case held > 0 && r.revoke && p.refusesRevoke:
		return rpctypes.ErrGRPCPermissionDenied
	case held > 0 && r.write:
		time.AfterFunc(held+upTo(100*time.Millisecond), func() { r.duplicate(ctx) })
		return errReset
	case p.refusals > 0 && r.write && oneIn(2):
		if r.sealed && oneIn(2) { // only the committer promises that a refusal is final for every duplicate
			r.duplicateLater(ctx)
		}
		return rpctypes.ErrGRPCPermissionDenied
	}

	if p.duplicates > 0 {
		pick(r.duplicate, r.duplicateLater)(ctx)
	}
	if p.losses > 0 && !oneIn(4) {
		pick(r.duplicate, r.duplicateLater)(ctx)
		return errReset
	}
	return r.send(ctx, true)
}

// disturb interferes with a single request in a way that may cost only a brief delay. This does not count
// as a fault, so it excuses nothing but that delay.
func (c *clientHost) disturb(ctx context.Context, r *request) error {
	ways := []string{"slow request", "slow answer", "duplicate", "late duplicate", "reset", "no answer"}
	if grpcfault.Streamed(ctx) {
		ways = append(ways, "broken stream", "not admitted")
	}

	switch pick(ways...) {
	case "slow request":
		if !stall(ctx) {
			r.duplicateLater(ctx)
			return status.FromContextError(ctx.Err()).Err()
		}
	case "slow answer":
		defer stall(ctx)
	case "duplicate":
		r.duplicate(ctx)
	case "late duplicate":
		r.duplicateLater(ctx)
	case "reset":
		r.duplicate(ctx)
		return errReset
	case "no answer":
		lost := history.LostAnswer{Client: c.life(), Sent: history.Now(), Grant: r.grant}
		r.duplicate(ctx)
		<-ctx.Done()
		lost.Abandoned = history.Now()
		theWorld.store.LostAnswers = append(theWorld.store.LostAnswers, lost)
		return status.FromContextError(ctx.Err()).Err()
	case "broken stream":
		pick(r.duplicate, r.duplicateLater)(ctx)
		grpcfault.BreakStream(ctx)
		return errReset
	case "not admitted":
		return errNotAdmitted
	}
	return r.send(ctx, true)
}

// stall waits long enough for other requests to overtake the caller's. It returns false if ctx ends first.
func stall(ctx context.Context) bool {
	select {
	case <-time.After(upTo(2*time.Millisecond, 20*time.Millisecond, 250*time.Millisecond)):
		return true
	case <-ctx.Done():
		return false
	}
}

// theWorld is for the interceptors, which are installed before the world exists.
var theWorld *world

// addGlobalDialOptions is how gRPC's own observability reaches connections that others have made.
//
//go:linkname addGlobalDialOptions google.golang.org/grpc/internal.AddGlobalDialOptions
var addGlobalDialOptions any

func installProxies() {
	addGlobalDialOptions.(func(...grpc.DialOption))(
		grpc.WithChainUnaryInterceptor(intercept),
		grpc.WithChainStreamInterceptor(grpcfault.OnStream(intercept), interceptStream),
	)
}

// callingClient returns the client in whose process the caller runs, or nil.
func (w *world) callingClient() *clientHost {
	p := bubble.Current()
	if i := slices.IndexFunc(w.clients, func(c *clientHost) bool { return c.process == p }); i >= 0 {
		return w.clients[i]
	}
	return nil
}

// noisy reports whether the next request or message is to be disturbed.
func (w *world) noisy() bool { return w.injecting && w.noise > 0 && oneIn(w.noise) }

// slowOperator marks a context whose requests are stalled. It also needs a caller, to keep them off the stream,
// where the proxy would not see their context.
type slowOperator struct{}

func intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	w := theWorld
	c := w.callingClient()
	if c == nil {
		if ctx.Value(slowOperator{}) != nil {
			stall(ctx)
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	}

	if _, renewal := req.(*pb.LeaseKeepAliveRequest); renewal { // on the stream of transactions, which disturbs it
		sent := history.Now()
		if err := invoke(ctx, method, req, reply, conn, opts...); err != nil {
			return err
		}
		return w.passRenewal(ctx, c, sent, reply.(*pb.LeaseKeepAliveResponse))
	}

	r := classify(req)
	r.send = func(ctx context.Context, wanted bool) error {
		if wanted {
			return invoke(ctx, method, req, reply, conn, opts...)
		}
		return invoke(ctx, method, req, reply.(proto.Message).ProtoReflect().New().Interface(), conn, opts...)
	}

	sent := history.Now()
	w.aimAt(c)
	var err error
	if w.noisy() && max(c.heldUntil, c.holdsBackUntil) < sent {
		err = c.disturb(ctx, &r)
	} else {
		err = c.relay(ctx, &r)
	}

	// After "not admitted", the client believes that nothing has been sent, and trusts the refusal of its next try. See relay.
	if r.pending && r.write && !r.sealed && errors.Is(err, errNotAdmitted) {
		err = errReset
	}
	if errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		c.holdsBackUntil = history.Now().Add(overloadMemory)
	}
	if w.aimAt(c) && oneIn(2) {
		return errReset
	}
	if _, grant := req.(*pb.LeaseGrantRequest); grant && err == nil {
		w.recordRenewal(c, sent, reply.(*pb.LeaseGrantResponse))
	}
	return err
}

func classify(req any) request {
	switch req := req.(type) {
	case *pb.LeaseGrantRequest:
		return request{grant: true}
	case *pb.LeaseRevokeRequest:
		return request{write: true, revoke: true}
	case *pb.TxnRequest:
		write := slices.ContainsFunc(req.Success, func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil })
		return request{write: write, sealed: write && len(req.Compare) > 0 && strings.Contains(string(req.Compare[0].Key), "/@seal/")}
	}
	return request{}
}

// leaseAnswer is the answer to a grant or a renewal.
type leaseAnswer interface {
	GetID() int64
	GetTTL() int64
}

func (w *world) recordRenewal(c *clientHost, sent history.Time, answer leaseAnswer) {
	w.store.Renewals = append(w.store.Renewals, history.Renewal{
		Client:   c.life(),
		Sent:     sent,
		Answered: history.Now(),
		Lease:    answer.GetID(),
		TTL:      time.Duration(answer.GetTTL()) * time.Second,
	})
}

// passRenewal is called with the answer to a renewal, which it records or holds back.
func (w *world) passRenewal(ctx context.Context, c *clientHost, sent history.Time, answer leaseAnswer) error {
	if history.Now() < c.heldUntil {
		<-ctx.Done()
		return status.FromContextError(ctx.Err()).Err()
	}
	w.recordRenewal(c, sent, answer)
	return nil
}

func interceptStream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	opened := history.Now()
	inner, err := open(ctx, desc, conn, method, opts...)
	c := theWorld.callingClient()
	if c == nil || err != nil {
		return inner, err
	}
	return stream{ClientStream: inner, ctx: ctx, client: c, opened: opened}, nil
}

// stream carries watches, transactions, or one batch of renewals.
type stream struct {
	grpc.ClientStream
	ctx    context.Context
	client *clientHost
	opened history.Time
}

func (s stream) SendMsg(m any) error {
	if theWorld.noisy() {
		stall(s.ctx)
	}
	return s.ClientStream.SendMsg(m)
}

func (s stream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	if theWorld.noisy() {
		stall(s.ctx)
	}

	renewal, ok := m.(*pb.LeaseKeepAliveResponse)
	if !ok {
		theWorld.aimAt(s.client)
		return nil
	}
	return theWorld.passRenewal(s.ctx, s.client, s.opened, renewal)
}

// httpProxy is the same proxy for HTTP, where it repeats requests and loses answers. It disturbs only commits, and the
// numbered requests of an open session: a late duplicate of a request for a hold takes the lock for a TTL, so it is a fault.
type httpProxy struct {
	http.RoundTripper
	client *clientHost
}

func (p httpProxy) RoundTrip(req *http.Request) (resp *http.Response, err error) {
	theWorld.aimAt(p.client)
	pass := p.client.relay
	if (req.URL.Path == "/v1/commit" || req.URL.Query().Has("request")) && theWorld.noisy() {
		pass = p.client.disturb
	}

	err = pass(req.Context(), &request{send: func(ctx context.Context, wanted bool) error {
		clone := req.Clone(ctx)
		if req.GetBody != nil {
			clone.Body, _ = req.GetBody() // cannot fail, because the body is a string
		}

		answer, err := p.RoundTripper.RoundTrip(clone)
		if wanted {
			resp = answer
		} else if err == nil {
			_ = answer.Body.Close()
		}
		return err
	}})
	return resp, err
}
