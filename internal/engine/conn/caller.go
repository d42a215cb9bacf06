package conn

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// A request is made either with the connection's own login, or for a gateway's caller; see package outgoing.
//
// A gateway's connection may have a certificate with more rights than any caller, even root's. If a request without
// a caller counted as the gateway's own, one context.Background in the wrong place would hand out those rights. So it
// counts as that of a caller who has not logged in, which a cluster with users refuses.

// ServeCallersOnly makes the members ignore the connection's certificate, so that a request has only the rights of its
// caller. It must be called before the first request, and the connection must have no password or JWT.
func (c *Conn) ServeCallersOnly() { c.callersOnly.Store(true) }

// effectiveCaller returns the caller for whom a request is made, or false if the request is the client's own.
func (c *Conn) effectiveCaller(ctx context.Context) (outgoing.Caller, bool) {
	caller, ok := outgoing.CallerOf(ctx)
	return caller, ok || c.callersOnly.Load()
}

// Outgoing returns the context for one request, without the application's gRPC metadata. [Hedge] and [Conn.Stream]
// call it. Any other code that passes a call's context to Conn.Etcd must do so itself.
func (c *Conn) Outgoing(ctx context.Context) context.Context {
	if caller, ok := c.effectiveCaller(ctx); ok {
		ctx = outgoing.WithCaller(ctx, caller)
	} else {
		ctx = outgoing.Sanitize(ctx)
	}

	if requiresLeader(ctx) {
		return clientv3.WithRequireLeader(ctx)
	}
	return ctx
}

type requireLeaderKey struct{}

// WithRequireLeader is like [clientv3.WithRequireLeader], but is not undone by [Conn.Outgoing].
func WithRequireLeader(ctx context.Context) context.Context {
	return context.WithValue(ctx, requireLeaderKey{}, true)
}

func requiresLeader(ctx context.Context) bool { return ctx.Value(requireLeaderKey{}) != nil }
