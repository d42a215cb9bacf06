package conn

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/test/require"
)

// dialFake returns a connection with two endpoints, whose unary calls pass through the options and then go to answer.
// It never uses the network, so it works in a synctest bubble.
func dialFake(t *testing.T, answer func(ctx context.Context, reply any) error, options ...grpc.DialOption) *Conn {
	t.Helper()
	intercept := func(ctx context.Context, _ string, _, reply any, _ *grpc.ClientConn,
		_ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
		return answer(ctx, reply)
	}
	options = append(options, grpc.WithChainUnaryInterceptor(intercept))

	c := require.Must(Dial(Config{Endpoints: []string{"a:1", "b:1"}, DialOptions: options, Timeout: time.Minute}))(t)
	t.Cleanup(c.Close)
	return c
}

// within returns a context that ends after the timeout.
func within(parent context.Context, t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(parent, timeout)
	t.Cleanup(cancel)
	return ctx
}
