package admission_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestPutsUnderALeaseAreBounded(t *testing.T) {
	m := startMember(t).withUsers()
	lease, err := pb.NewLeaseClient(m.conn).LeaseGrant(m.ann, &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)
	puts := func(groups int) []clientv3.Op {
		var outer []clientv3.Op
		for i := range groups {
			var inner []clientv3.Op
			for j := range 40 {
				inner = append(inner, clientv3.OpPut(fmt.Sprint("ann/", i, "/", j), "", clientv3.WithLease(clientv3.LeaseID(lease.ID))))
			}
			outer = append(outer, clientv3.OpTxn(nil, inner, nil))
		}
		return outer
	}
	put := func(ctx context.Context, groups int) error {
		return require.ErrOf(m.kv().Txn(ctx).Then(puts(groups)...).Commit())
	}

	m.wantErr("1,000 puts under a new lease", put(m.ann, 25), rpctypes.ErrRequestTooLarge)
	m.wantErr("the same in an Else", require.ErrOf(m.kv().Txn(m.ann).Else(puts(25)...).Commit()), rpctypes.ErrRequestTooLarge)
	m.wantErr("520 puts", put(m.ann, 13), nil)
	m.wantErr("520 more", put(m.ann, 13), rpctypes.ErrRequestTooLarge)
	m.wantErr("40 more", put(m.ann, 1), nil)
	m.wantErr("1,000 more as root", put(m.root, 25), nil)

	// Puts that etcd has refused no longer count against the next request.
	require.Must(pb.NewLeaseClient(m.conn).LeaseRevoke(m.root, &pb.LeaseRevokeRequest{ID: lease.ID}))(t)
	for range 2 {
		m.wantErr("520 puts under a revoked lease", put(m.ann, 13), rpctypes.ErrLeaseNotFound)
	}
}

// A waiting call to etcd's lock service counts once, as a key of its lease, and not also as a put in flight.
func TestWaitersAreNotInFlight(t *testing.T) {
	m := startMember(t).withUsers()
	grant := func() int64 {
		lease, err := pb.NewLeaseClient(m.conn).LeaseGrant(m.ann, &pb.LeaseGrantRequest{TTL: 600})
		require.NoError(t, err)
		return lease.ID
	}

	holder, waiter := grant(), grant()
	locks := v3lockpb.NewLockClient(m.conn)
	_, err := locks.Lock(m.ann, &v3lockpb.LockRequest{Name: []byte("ann/lock"), Lease: holder})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(m.ann)
	defer cancel()
	go locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("ann/lock"), Lease: waiter})
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the waiter has its key", func() bool {
		resp, err := m.kv().Get(m.ann, fmt.Sprintf("ann/lock/%x", waiter))
		return err == nil && resp.Count == 1
	})

	// 547 puts fit under a lease with one key, but not beside another put.
	var groups []clientv3.Op
	for keys := range slices.Chunk(make([]struct{}, 547), 40) {
		var puts []clientv3.Op
		for i := range keys {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("ann/", len(groups), "/", i), "", clientv3.WithLease(clientv3.LeaseID(waiter))))
		}
		groups = append(groups, clientv3.OpTxn(nil, puts, nil))
	}
	_, err = m.kv().Txn(m.ann).Then(groups...).Commit()
	m.wantErr("547 puts beside a waiter", err, nil)
}

// The end of a lease deletes all its keys at once, so their number is limited even for root.
func TestKeysOfALeaseAreBounded(t *testing.T) {
	m := startMember(t)
	granted, err := pb.NewLeaseClient(m.conn).LeaseGrant(m.root, &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)
	put := func(from, to int) error {
		var puts []clientv3.Op
		for i := from; i < to; i++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprint(i), "", clientv3.WithLease(clientv3.LeaseID(granted.ID))))
		}
		_, err := m.kv().Txn(m.root).Then(puts...).Commit()
		return err
	}

	const most, batch = 30_000, 125
	for from := 0; from < most-batch; from += batch {
		require.NoError(t, put(from, from+batch))
	}

	m.wantErr("one key too many", put(most-batch, most+1), rpctypes.ErrRequestTooLarge)
	m.wantErr("the last keys", put(most-batch, most), nil)
	m.wantErr("another key", put(most, most+1), rpctypes.ErrRequestTooLarge)
	m.wantErr("keys that it has", put(0, batch), nil)

	_, err = m.kv().Delete(m.root, "0")
	require.NoError(t, err)
	m.wantErr("another key, after one was deleted", put(most, most+1), nil)
}

func TestRequestsAreBounded(t *testing.T) {
	m := startMember(t)
	refused := func(what string, err error, want string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", what, err, want)
		}
	}

	_, err := m.kv().Get(metadata.AppendToOutgoingContext(t.Context(), "padding", strings.Repeat("x", 1<<20)), "a")
	refused("a header of 1 MiB", err, "header list size")
	_, err = pb.NewAuthClient(m.conn).RoleGet(t.Context(), &pb.AuthRoleGetRequest{Role: strings.Repeat("x", 1<<20)})
	refused("a name of 1 MiB", err, "may have 65536")

	op := clientv3.OpGet("a")
	for range 3 { // 128 operations on each path are all that etcd checks
		op = clientv3.OpTxn(nil, slices.Repeat([]clientv3.Op{op}, 30), nil)
	}
	_, err = m.kv().Do(t.Context(), op)
	refused("27,000 operations", err, "more than 16384 operations")
}

func TestMetricsOfRequests(t *testing.T) {
	m := startMember(t)
	_, err := m.kv().Get(metadata.AppendToOutgoingContext(t.Context(), rpctypes.MetadataClientAPIVersionKey, "made-up"), "a")
	require.NoError(t, err)

	families, err := prometheus.DefaultGatherer.Gather()
	require.NoError(t, err)

	counted := 0
	for _, family := range families {
		if strings.Contains(family.String(), "made-up") {
			t.Errorf("%s has a time series for a made-up version", family.GetName())
		}
		if strings.HasPrefix(family.GetName(), "etcd_network_client_grpc_") && family.Metric[0].Counter.GetValue() > 0 {
			counted++
		}
	}
	if counted != 2 {
		t.Errorf("%d of etcd's counters of bytes sent and received have moved, want 2", counted)
	}
}

// A put with an unknown outcome has taken the last place under its lease. Its retry need not wait for the timer.
func TestRetryTakesThePlaceOfAnAbandonedPut(t *testing.T) {
	checks := admission.NewWithAlmostFullLeases(clustertest.Start(t, 1).Members[0])
	info := &grpc.UnaryServerInfo{FullMethod: pb.KV_Put_FullMethodName}
	put := &pb.PutRequest{Key: []byte("k"), Lease: 1}

	for i, want := range []error{rpctypes.ErrGRPCCanceled, rpctypes.ErrGRPCTimeout, nil, nil} {
		_, got := checks.Unary(t.Context(), put, info, func(context.Context, any) (any, error) { return nil, want })
		if !errors.Is(got, want) {
			t.Errorf("attempt %d: got %v, want it passed on to etcd, which answers %v", i+1, got, want)
		}
	}
}
