package client_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestInspectShowsHolderAndWaitersInOrder(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	a := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Owner: "a", Labels: map[string]string{"zone": "x"}})

	free, err := a.Inspect(t.Context(), "orders")
	if err != nil || free.Name != "orders" || len(free.Holders)+len(free.Waiters) != 0 || free.Revision == 0 {
		t.Errorf("a free lock: %+v, %v, want neither holders nor waiters, at some revision", free, err)
	}

	held := mustLock(t, a, "orders")
	startWaiter(t, etcd, newClient(t, cluster, "b"), "orders", 2)
	startWaiter(t, etcd, newClient(t, cluster, "c"), "orders", 3)
	info, err := a.Inspect(t.Context(), "orders")
	require.NoError(t, err)

	if h := info.Holders; len(h) != 1 || h[0].Token != held.Token() || h[0].Owner != "a" || h[0].Labels["zone"] != "x" {
		t.Errorf("holders %+v, want A's claim, with its labels", info.Holders)
	}
	if got, want := ownersOf(info.Waiters), []string{"b", "c"}; !slices.Equal(got, want) {
		t.Errorf("waiters %v, want %v", got, want)
	}
	if want := revision(t, etcd); info.Revision != want {
		t.Errorf("at revision %d, want %d", info.Revision, want)
	}

	claims := queueOf(t, etcd, "orders")
	for i, c := range append(info.Holders, info.Waiters...) {
		stored := claims[i]
		if c.Lock != "orders" || c.Key != string(stored.Key) || c.Lease != stored.Lease || int64(c.Token) != stored.CreateRevision {
			t.Errorf("claim %d: %+v, want what is in etcd: %v", i, c, stored)
		}
	}
}

func ownersOf(claims []client.Claim) []string {
	var owners []string
	for _, c := range claims {
		owners = append(owners, c.Owner)
	}
	return owners
}

// putClaim puts a claim that belongs to no client.
func putClaim(t *testing.T, etcd *clientv3.Client, lease clientv3.LeaseID, lock string, n int, value keys.ClaimValue) {
	t.Helper()
	key := fmt.Sprintf("%s%x-%d", queuePrefix(lock), lease, n)
	if _, err := etcd.Put(t.Context(), key, value.Encode(), clientv3.WithLease(lease)); err != nil {
		t.Fatal(err)
	}
}

func newLease(t *testing.T, etcd *clientv3.Client) clientv3.LeaseID {
	t.Helper()
	lease, err := etcd.Grant(t.Context(), 600)
	require.NoError(t, err)
	return lease.ID
}

func TestInspectShowsSharedHoldersTogether(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	lease := newLease(t, etcd)
	for i, mode := range []keys.Mode{keys.Shared, keys.Shared, keys.Exclusive, keys.Shared} {
		putClaim(t, etcd, lease, "orders", i, keys.ClaimValue{Claimant: keys.Claimant{Owner: fmt.Sprint(i)}, Mode: mode})
	}

	info, err := newClient(t, cluster, "a").Inspect(t.Context(), "orders")
	require.NoError(t, err)
	if got, want := ownersOf(info.Holders), []string{"0", "1"}; !slices.Equal(got, want) {
		t.Errorf("holders %v, want %v", got, want)
	}
	if got, want := ownersOf(info.Waiters), []string{"2", "3"}; !slices.Equal(got, want) {
		t.Errorf("waiters %v, want %v", got, want)
	}
}

func TestInspectShowsForeignClaims(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	mutex := foreignMutex(t, etcd, "orders")
	require.NoError(t, mutex.Lock(t.Context()))
	for i, value := range []string{"", "not JSON", `{"mode":"other","owner":7}`, `[]`} {
		if _, err := etcd.Put(t.Context(), fmt.Sprintf("%sforeign-%d", queuePrefix("orders"), i), value); err != nil {
			t.Fatal(err)
		}
	}

	info, err := newClient(t, cluster, "a").Inspect(t.Context(), "orders")
	require.NoError(t, err)
	if h := info.Holders; len(h) != 1 || h[0].Key != mutex.Key() || h[0].Mode != client.ModeExclusive || h[0].Lease == 0 {
		t.Errorf("holders %+v, want the foreign mutex alone, exclusive, with its lease", info.Holders)
	}
	unexpected := func(c client.Claim) bool { return c.Mode != client.ModeExclusive || c.Lease != 0 || c.Owner != "" }
	if len(info.Waiters) != 4 || slices.ContainsFunc(info.Waiters, unexpected) {
		t.Errorf("waiters %+v, want the four foreign keys, exclusive, without lease and owner", info.Waiters)
	}
}

// Changes while the list is read do not affect it.
func TestLocksListsOneMoment(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	lease := newLease(t, etcd)

	const locks = 6000
	for from := 0; from < locks; from += 100 {
		var puts []clientv3.Op
		for i := from; i < from+100; i++ {
			key := fmt.Sprintf("%s%x-0", queuePrefix(fmt.Sprintf("n%04d", i)), lease)
			puts = append(puts, clientv3.OpPut(key, "", clientv3.WithLease(lease)))
		}
		if _, err := etcd.Txn(t.Context()).Then(puts...).Commit(); err != nil {
			t.Fatal(err)
		}
	}

	c := newClient(t, cluster, "a")
	seen := 0
	for info, err := range c.List(t.Context(), "n") {
		require.NoError(t, err)
		if seen == 0 {
			if _, err := etcd.Revoke(t.Context(), lease); err != nil {
				t.Fatal(err)
			}
		}
		if want := fmt.Sprintf("n%04d", seen); info.Name != want {
			t.Fatalf("lock %d is %s, want %s", seen, info.Name, want)
		}
		seen++
	}
	if seen != locks {
		t.Errorf("saw %d locks, want the %d that there were when the list was begun", seen, locks)
	}
}

func TestLocksStopsWhenTold(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")
	for _, name := range []string{"n1", "n2", "n3"} {
		mustLock(t, c, name)
	}

	var seen []string
	for info, err := range c.List(t.Context(), "n") {
		require.NoError(t, err)
		seen = append(seen, info.Name)
		if len(seen) == 2 {
			break
		}
	}
	if want := []string{"n1", "n2"}; !slices.Equal(seen, want) {
		t.Errorf("saw %v, want %v", seen, want)
	}

	seen = nil
	for info := range c.List(t.Context(), "n") { // Close must not wait for the loop
		seen = append(seen, info.Name)
		if err := c.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	}
	if len(seen) == 0 {
		t.Error("saw no lock")
	}
}

func TestLocksYieldsOneError(t *testing.T) {
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	for prefix, want := range map[string]error{"a//b": client.ErrInvalidName, "/": client.ErrInvalidName, "a": context.Canceled} {
		var errs []error
		for info, err := range c.List(ctx, prefix) {
			errs = append(errs, err)
			if info.Name != "" {
				t.Errorf("List(%q) yields %v beside an error", prefix, info)
			}
		}
		if len(errs) != 1 {
			t.Fatalf("List(%q) yields %v, want one error", prefix, errs)
		}
		wantError(t, "List", errs[0], want)
	}
}
