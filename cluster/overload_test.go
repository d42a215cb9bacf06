package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/require"
)

func grant(t *testing.T, etcd *clientv3.Client, ttl int64) int64 {
	t.Helper()
	granted, err := etcd.Grant(t.Context(), ttl)
	require.NoError(t, err)
	return int64(granted.ID)
}

// A member that is overloaded refuses new leases and claims, and nothing that a holder needs.
func TestOverloadRefusesOnlyNewWork(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	m, etcd := c.Members[0], c.Client(t)
	lease := grant(t, etcd, 200) // a longer lease would get checkpoints, and its renewal would wait for them
	unblock := m.BlockApply(t)
	defer unblock()

	var writing sync.WaitGroup
	defer writing.Wait()
	ctx, stopWriting := context.WithCancel(t.Context())
	defer stopWriting()
	for range 300 {
		writing.Go(func() {
			for ctx.Err() == nil {
				_, _ = etcd.Put(ctx, "backlog", "") // it may time out
			}
		})
	}

	isRefused := func(ctx context.Context, op clientv3.Op) bool {
		ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond) // an admitted request gets no answer
		defer cancel()
		_, err := etcd.Txn(ctx).Then(op).Commit()
		return errors.Is(err, rpctypes.ErrTooManyRequests)
	}
	claim := clientv3.OpPut("app/lock/a/@/1-0", "", clientv3.WithLease(clientv3.LeaseID(lease)))
	require.Eventually(t, time.Minute, 10*time.Millisecond, "a claim is refused", func() bool {
		return isRefused(conn.Sheddable.Label(ctx), claim)
	})
	require.Eventually(t, time.Minute, 10*time.Millisecond, "a claim without a class is refused", func() bool {
		return isRefused(ctx, claim)
	})
	require.Eventually(t, time.Minute, 10*time.Millisecond, "a lease is refused", func() bool {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := etcd.Grant(ctx, 60)
		return errors.Is(err, rpctypes.ErrTooManyRequests)
	})

	if isRefused(conn.Urgent.Label(ctx), claim) {
		t.Error("a holder's write under its lease was refused")
	}
	if isRefused(ctx, clientv3.OpDelete("app/lock/a/@/1-0")) {
		t.Error("a release without a class was refused")
	}
	_, err := etcd.KeepAliveOnce(ctx, clientv3.LeaseID(lease))
	require.NoError(t, err)

	stopWriting()
	writing.Wait()
	unblock()
	put(t, etcd, "caught up", "")
	grant(t, etcd, 60)
	if got := metric(t, m, "fencelock_overload_refusals_total"); got < 2 {
		t.Errorf("got %v refusals, want at least 2", got)
	}
}

// The renewal of an expired lease waits for its revocation. The next one on the stream does not.
func TestRenewalsDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	m := startMember(t, singleConfig(t))
	etcd := newEtcd(t, m)
	m.AwaitIdle(t) // or the short lease could end while BlockApply waits
	alive, dying := grant(t, etcd, 200), grant(t, etcd, 3)
	unblock := m.BlockApply(t)
	defer unblock()
	require.Eventually(t, time.Minute, 10*time.Millisecond, "a revocation is in the log", func() bool { return m.Backlog() > 0 })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := pb.NewLeaseClient(etcd.ActiveConnection()).LeaseKeepAlive(ctx)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: dying}))
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: alive}))
	require.NoError(t, stream.CloseSend())

	for _, want := range []struct{ id, ttl int64 }{{alive, 200}, {dying, 0}} {
		got, err := stream.Recv()
		require.NoError(t, err)
		if got.ID != want.id || got.TTL != want.ttl {
			t.Errorf("got the TTL %d for the lease %x, want %d for %x", got.TTL, got.ID, want.ttl, want.id)
		}
		unblock()
	}
}

// When many leases expire together, only a few revocations at a time get ahead of other writes.
func TestRevocationsArePaced(t *testing.T) {
	t.Parallel()
	m := startMember(t, singleConfig(t))
	etcd := newEtcd(t, m)
	var granting sync.WaitGroup
	for i := range 300 {
		granting.Go(func() {
			granted, err := etcd.Grant(t.Context(), 5)
			if err == nil { // a busy machine may refuse some
				_, _ = etcd.Put(t.Context(), fmt.Sprint("dying/", i), "", clientv3.WithLease(granted.ID))
			}
		})
	}
	granting.Wait()

	unblock := m.BlockApply(t)
	began := time.Now()
	defer unblock()

	const batch = 8 // while nothing is applied, another batch follows after each election timeout, which is a second
	require.Eventually(t, time.Minute, 10*time.Millisecond, "revocations are in the log", func() bool { return m.Backlog() > batch })
	if got, most := m.Backlog(), batch*uint64(2+time.Since(began).Seconds()); got > most {
		t.Errorf("got %d revocations in the log, want at most %d", got, most)
	}

	unblock()
	require.Eventually(t, time.Minute, 50*time.Millisecond, "all leases are revoked", func() bool { return len(storedKeys(t, etcd)) == 0 })
}
