package client_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// detached starts a member, and returns a session with two clients: one whose requests pass through faults.
func detached(t *testing.T, faults *grpcfault.Injector) (s client.Detached, direct, faulty *client.Client) {
	t.Helper()
	cluster := oneMember(t)
	direct = member(t, cluster, "direct")
	faulty = clientOf(t, faults.Client(t, clientv3.Config{Endpoints: cluster.Endpoints()}))
	s, _, err := direct.OpenDetached(bounded(t), "", "", time.Minute)
	require.NoError(t, err)
	return s, direct, faulty
}

func TestDetachedClaimArrivesAfterItsCancellation(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, faulty := detached(t, &faults)
	req := client.HoldRequest{Name: "a", Session: s, Number: 1}
	held := faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	mustBe(t, "acquire without an answer", second(faulty.AcquireHold(within(t, time.Second), req)), client.ErrUncertain)
	require.NoError(t, direct.CancelHold(bounded(t), req))
	if !grpcfault.Land(t, core.Of(direct).Etcd(), held.Taken()...) {
		t.Fatal("no late transaction has reached the session")
	}
	if claims := queueOf(t, core.Of(direct).Etcd(), "a"); len(claims) != 0 {
		t.Errorf("got claims %q, want none", keysOf(claims))
	}
}

// One duplicate finds the lock taken. Before it deletes the claim, the other one finds the lock free.
func TestDuplicatesOfADetachedTryAgree(t *testing.T) {
	var faults grpcfault.Injector
	s, direct, faulty := detached(t, &faults)
	holder := hold(t, direct, "a")
	req := client.HoldRequest{Name: "a", Session: s, Number: 1}
	deletes := func(txn *pb.TxnRequest) bool {
		return len(txn.Compare) == 0 && len(txn.Success) > 0 && txn.Success[0].GetRequestTxn() != nil
	}
	duplicate := make(chan result[client.Hold], 1)
	faults.Set(grpcfault.All, deletes, grpcfault.Before(func(grpcfault.Request) {
		if err := holder.Unlock(t.Context()); err != nil {
			t.Error(err)
		}
		duplicate <- <-start(func() (client.Hold, error) { return direct.AcquireHold(t.Context(), req) })
	}))
	got := must(faulty.AcquireHold(bounded(t), req))(t)
	if want := granted(t, duplicate); got != want {
		t.Errorf("got %v, want %v like its duplicate", got, want)
	}
	require.NoError(t, direct.ReleaseHold(bounded(t), got.HoldID))
}

func TestCostOfADetachedHold(t *testing.T) {
	var faults grpcfault.Injector
	s, _, faulty := detached(t, &faults)
	faults.Deny("LeaseGrant")
	sent := faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Pass)
	req := client.HoldRequest{Name: "a", Session: s, Number: 1}
	must(faulty.AcquireHold(bounded(t), req))(t)
	require.NoError(t, faulty.CancelHold(bounded(t), req))
	distinct := map[string]bool{} // a slow answer is hedged
	for _, txn := range sent.Taken() {
		distinct[txn.String()] = true
	}
	if got := len(distinct); got != 2 {
		t.Errorf("lock and unlock took %d transactions, want 2", got)
	}
}

// The watcher's prefix does not include the session's seal, so it reads how the claims have ended.
func TestEndsOfDetachedHolds(t *testing.T) {
	s, c, _ := detached(t, &grpcfault.Injector{})
	ctx := bounded(t)
	events := must(c.StartWatch(ctx, "a/"))(t)
	var holds []client.Hold
	for n := range int64(22) { // more than the ranges over one key that a member admits in a request
		holds = append(holds, must(c.AcquireHold(ctx, client.HoldRequest{Name: fmt.Sprint("a/", n), Session: s, Number: n + 1}))(t))
	}
	require.NoError(t, c.ReleaseHold(ctx, holds[0].HoldID))
	require.NoError(t, c.Break(ctx, holds[1].Lock, holds[1].Token, ""))
	must(core.Of(c).Etcd().Revoke(ctx, clientv3.LeaseID(queueOf(t, core.Of(c).Etcd(), holds[2].Lock)[0].Lease)))(t)

	got, seen := map[client.EventKind]int{}, 0
	for e, err := range events {
		require.NoError(t, err)
		got[e.Kind]++
		seen++
		if seen == 2*len(holds) {
			break
		}
	}
	want := map[client.EventKind]int{client.Acquired: 22, client.Released: 1, client.Broken: 1, client.Lost: 20}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A cancellation that looks in the wrong queue must not pass for a release.
func TestDetachedPermitIsNotCancelledAsALock(t *testing.T) {
	s, c, _ := detached(t, new(grpcfault.Injector))
	req := client.HoldRequest{Name: "a", Session: s, Number: 1, Mode: keys.Permit, Limit: 1}
	must(c.AcquireHold(bounded(t), req))(t)
	mustBe(t, "cancel without the mode", c.CancelHold(bounded(t), client.HoldRequest{Name: "a", Session: s, Number: 1}), client.ErrInvalidName)
	require.NoError(t, c.CancelHold(bounded(t), req))
	awaitClaims(t, core.Of(c).Etcd(), permitPrefix("a"), 0)
}
