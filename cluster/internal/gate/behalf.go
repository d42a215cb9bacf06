package gate

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/x509"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// behalfKey is the metadata key with which this process makes requests to its own member on
// behalf of a caller. The value is the member's secret followed by the common name in the
// caller's certificate.
const behalfKey = keys.OnBehalf

// Behalf lets this process make requests to its own member as one of its callers.
//
// The HTTP API, for example, verifies a caller's TLS certificate, but cannot present that certificate to the member. It
// sends the certificate's name in the metadata instead, together with a secret that only this process knows.
type Behalf struct{ secret string }

// NewBehalf returns a Behalf with a new secret.
func NewBehalf() Behalf { return Behalf{rand.Text()} }

// Of returns a context whose outgoing requests are made as the owner of a verified certificate.
func (b Behalf) Of(ctx context.Context, cert *x509.Certificate) context.Context {
	return outgoing.WithCaller(ctx, outgoing.Caller{OnBehalf: b.secret + cert.Subject.CommonName})
}

// Unary applies the identity set by [Behalf.Of] to unary RPCs.
func (b Behalf) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	return next(b.caller(ctx), req)
}

// Stream applies the identity set by [Behalf.Of] to streaming RPCs.
func (b Behalf) Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, contextStream{ss, b.caller(ss.Context())})
}

// caller returns a context in which etcd sees the user that the request's metadata names, if the metadata also has the
// right secret. Otherwise it returns ctx unchanged.
func (b Behalf) caller(ctx context.Context) context.Context {
	values := metadata.ValueFromIncomingContext(ctx, behalfKey)
	if len(values) != 1 || len(values[0]) < len(b.secret) {
		return ctx
	}

	secret, name := values[0][:len(b.secret)], values[0][len(b.secret):]
	if subtle.ConstantTimeCompare([]byte(secret), []byte(b.secret)) == 0 {
		return ctx
	}
	return admission.AsUser(ctx, name)
}
