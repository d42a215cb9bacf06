// Package outgoing decides which gRPC metadata goes to the members with a request.
//
// An application's context may carry outgoing metadata for other services, such as the "authorization" header of its
// own user. Members must not see that secret, and etcd would take it for a login. So nothing in a context's metadata
// counts as ours: [Sanitize] drops all of it, and a request's own headers, such as its class, are added afterwards.
//
// A gateway does need to pass a login through the engine. [WithCaller] stores it under a private key, which no
// application can set, and Sanitize turns it into metadata again. Two things determine where Sanitize is called:
//
//   - It comes before etcd's client, and not in an interceptor. That client sends all watches with equal metadata over
//     one stream, which has the rights of whoever opened it.
//   - It is called for each request, and not once for a whole call. The gateway replaces its caller's token during a
//     long wait, and the contexts that go back to the application's code must keep the application's metadata.
package outgoing

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Caller is the login of somebody for whom a gateway makes requests. The zero Caller has not logged in.
type Caller struct {
	Token    string // etcd's token for a password or a JWT
	OnBehalf string // the value of [keys.OnBehalf], which only the member in this process may see

	LoginRequired bool // see [keys.LoginRequired]
}

type callerKey struct{}

// WithCaller returns a context whose requests are made as the caller, and never as the owner of the connection's
// certificate. It replaces any earlier caller, and all outgoing metadata.
func WithCaller(ctx context.Context, caller Caller) context.Context {
	return Sanitize(context.WithValue(ctx, callerKey{}, caller))
}

// CallerOf returns the caller that was set by [WithCaller], and whether there is one.
func CallerOf(ctx context.Context) (Caller, bool) {
	caller, ok := ctx.Value(callerKey{}).(Caller)
	return caller, ok
}

// Sanitize returns a context whose outgoing metadata is the login of its caller, or empty if it has no caller.
// It keeps the deadline and all other values.
func Sanitize(ctx context.Context) context.Context {
	if caller, ok := CallerOf(ctx); ok {
		return metadata.NewOutgoingContext(ctx, caller.metadata())
	}
	if _, ok := metadata.FromOutgoingContext(ctx); ok {
		return metadata.NewOutgoingContext(ctx, nil)
	}
	return ctx
}

func (c Caller) metadata() metadata.MD {
	md := metadata.Pairs(keys.IgnoreCertificate, "*/*")
	if c.Token != "" {
		md.Set(rpctypes.TokenFieldNameGRPC, c.Token)
	}
	if c.OnBehalf != "" {
		md.Set(keys.OnBehalf, c.OnBehalf)
	}
	if c.LoginRequired {
		md.Set(keys.LoginRequired, "true")
	}
	return md
}
