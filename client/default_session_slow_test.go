package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// slowCalls makes each call whose request is a T wait before it is sent, and counts these calls.
func slowCalls[T any](delay time.Duration, calls *atomic.Int64) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if _, ok := req.(T); ok {
			calls.Add(1)
			if !wait.Sleep(ctx, delay) {
				return status.FromContextError(ctx.Err()).Err()
			}
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	})
}

// The revocation of a lost session's lease is sent once, even if it takes longer than Close would wait.
func TestSlowRevocationIsAwaited(t *testing.T) {
	t.Parallel()
	var revocations atomic.Int64
	c := dial(t, startMember(t).Endpoints(), slowCalls[*pb.LeaseRevokeRequest](2500*time.Millisecond, &revocations))
	s := newSession(t, c, time.Hour)
	mustLock(t, s, "orders")

	s.Lose()
	awaitQueue(t, c.Etcd(), "orders", 0)
	if got := revocations.Load(); got != 1 {
		t.Errorf("got %d revocations, want 1", got)
	}
}

// Once a lease has run out, the client revokes it only if the cluster still has it, as it does after an election.
func TestLeaseThatHasRunOutIsRevokedOnlyIfItExists(t *testing.T) {
	t.Parallel()
	for name, extended := range map[string]bool{"expired": false, "extended": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster := startMember(t)
			etcd := cluster.Client(t)
			var revocations, reads atomic.Int64
			c := dial(t, cluster.Endpoints(),
				slowCalls[*pb.LeaseRevokeRequest](0, &revocations), slowCalls[*pb.RangeRequest](3*time.Second, &reads))
			s := newSession(t, c, 2*time.Second)
			l := mustLock(t, s, "orders")
			if extended {
				require.Must(etcd.KeepAlive(t.Context(), clientv3.LeaseID(l.Claim().Lease)))(t)
			}

			s.Lose()
			if !extended {
				require.Must(etcd.Revoke(bounded(t), clientv3.LeaseID(l.Claim().Lease)))(t)
			}
			locktest.Await(t, s.LeaseEnded(), "the end of the client's attempts")

			claims := claimsUnder(t, etcd, queuePrefix("orders"))
			if revoked := revocations.Load() > 0; revoked != extended || reads.Load() != 1 || claims != 0 {
				t.Errorf("got %d reads, %d revocations and %d claims; want one read, a revocation: %t, and no claim",
					reads.Load(), revocations.Load(), claims, extended)
			}
		})
	}
}

// Lock gets a session from members that need longer than the request timeout for a lease. TryLock does not wait for that.
func TestDefaultSessionOpensOnSlowMembers(t *testing.T) {
	t.Parallel()
	const timeout, delay = 500 * time.Millisecond, 3 * time.Second
	var grants atomic.Int64
	c := newClientWith(t, client.Config{
		Endpoints: startMember(t).Endpoints(), RequestTimeout: timeout, TTL: time.Minute,
		DialOptions: []grpc.DialOption{slowCalls[*pb.LeaseGrantRequest](delay, &grants)},
	})
	eventually(t, "the client is connected", func() bool {
		_, err := c.Holders(t.Context(), "orders")
		return err == nil
	})

	for range 2 {
		_, err := c.TryLock(t.Context(), "orders")
		wantError(t, "TryLock", err, client.ErrUnavailable)
	}
	mustLock(t, c, "orders")
	if got := grants.Load(); got != 2 {
		t.Errorf("got %d requests for a lease, want 2", got)
	}
}
