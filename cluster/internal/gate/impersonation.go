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

// impersonationKey is the metadata key with which this process makes requests to its own member on
// behalf of a caller. The value is the member's secret followed by the common name in the
// caller's certificate.
const impersonationKey = keys.OnBehalf

// Impersonator lets this process make requests to its own member as one of its callers.
//
// The HTTP API, for example, verifies a caller's TLS certificate, but cannot present that certificate to the member. It
// sends the certificate's name in the metadata instead, together with a secret that only this process knows.
type Impersonator struct{ secret string }

// NewImpersonator returns an Impersonator with a new secret.
func NewImpersonator() Impersonator { return Impersonator{rand.Text()} }

// As returns a context whose outgoing requests are made as the owner of a verified certificate.
func (i Impersonator) As(ctx context.Context, cert *x509.Certificate) context.Context {
	return outgoing.WithCaller(ctx, outgoing.Caller{OnBehalf: i.secret + cert.Subject.CommonName})
}

// Unary applies the identity set by [Impersonator.As] to unary RPCs.
func (i Impersonator) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	return next(i.caller(ctx), req)
}

// Stream applies the identity set by [Impersonator.As] to streaming RPCs.
func (i Impersonator) Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, contextStream{ss, i.caller(ss.Context())})
}

// caller returns a context in which etcd sees the user that the request's metadata names, if the metadata also has the
// right secret. Otherwise it returns ctx unchanged.
func (i Impersonator) caller(ctx context.Context) context.Context {
	values := metadata.ValueFromIncomingContext(ctx, impersonationKey)
	if len(values) != 1 || len(values[0]) < len(i.secret) {
		return ctx
	}

	secret, name := values[0][:len(i.secret)], values[0][len(i.secret):]
	if subtle.ConstantTimeCompare([]byte(secret), []byte(i.secret)) == 0 {
		return ctx
	}
	return admission.AsUser(ctx, name)
}
