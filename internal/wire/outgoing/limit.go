package outgoing

import "context"

type readLimitKey struct{}

// WithReadLimit limits the response of a unary read to the given number of bytes. A member refuses to build a larger one, and
// one from a plain etcd is not received. Either way, the read fails with etcd's ErrRequestTooLarge. Package conn applies the limit.
func WithReadLimit(ctx context.Context, bytes int) context.Context {
	return context.WithValue(ctx, readLimitKey{}, bytes)
}

// ReadLimitOf returns the limit that was set by [WithReadLimit], and whether there is one.
func ReadLimitOf(ctx context.Context) (bytes int, ok bool) {
	bytes, ok = ctx.Value(readLimitKey{}).(int)
	return bytes, ok
}
