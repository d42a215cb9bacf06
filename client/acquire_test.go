package client_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestLockIsHeldUntilUnlock(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	a, b := newClient(t, cluster, "a"), newClient(t, cluster, "b")

	first := mustLock(t, a, "orders")
	if first.Name() != "orders" || !first.Token().Valid() || first.Err() != nil || first.Context().Err() != nil {
		t.Errorf("got %q, token %v, Err %v, context %v, want a live lock on orders",
			first.Name(), first.Token(), first.Err(), first.Context().Err())
	}
	if left := time.Until(first.Deadline()); left <= 0 || left > lease.DefaultTTL {
		t.Errorf("deadline in %v, want within %v", left, lease.DefaultTTL)
	}

	second := startWaiter(t, cluster.Client(t), b, "orders", 2)
	mustUnlock(t, first)
	locktest.Await(t, first.Done(), "Done of an unlocked lock")
	wantError(t, "Err after Unlock", first.Err(), client.ErrNotHeld)
	wantError(t, "cause after Unlock", context.Cause(first.Context()), client.ErrNotHeld)
	if got := locktest.AwaitGrant(t, second); got.Token() <= first.Token() {
		t.Errorf("second token %v, want more than the first, %v", got.Token(), first.Token())
	}
}

// etcd serves watches that start in the past only every 100 ms, which would delay each handoff by that much.
func TestWaitersNeverWatchThePast(t *testing.T) {
	cluster := startMember(t)
	var watches atomic.Int64
	hooks := watchHooks{request: func(create *pb.WatchCreateRequest) {
		watches.Add(1)
		if create.StartRevision != 0 {
			t.Errorf("the watch of %s starts at revision %d, want it to start now", create.Key, create.StartRevision)
		}
	}}
	waiter := dial(t, cluster.Endpoints(), hooks.option())

	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	waiting := startWaiter(t, cluster.Client(t), waiter, "orders", 2)
	eventually(t, "the waiter watches", func() bool { return watches.Load() > 0 })
	mustUnlock(t, held)
	locktest.AwaitGrant(t, waiting)
}

func TestTokenIsTheCreateRevisionOfTheClaim(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	labels := map[string]string{"zone": "x", "job": "none"}
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Owner: "web-1", Labels: labels})
	s := newSession(t, c, 5*time.Second)

	l, err := s.Acquire(t.Context(), "a/b", client.Options{Labels: map[string]string{"job": "7"}, Value: []byte("v")})
	require.NoError(t, err)

	claim := claimOf(t, etcd, l)
	if want := fmt.Sprintf("fencelock/lock/a/b/@/%x-0", s.Lease()); string(claim.Key) != want {
		t.Errorf("claim is at %s, want %s", claim.Key, want)
	}
	if claim.ModRevision != claim.CreateRevision || claim.Lease != s.Lease() {
		t.Errorf("claim changed at %d, with lease %x; want at its creation, %d, and the session's lease, %x",
			claim.ModRevision, claim.Lease, claim.CreateRevision, s.Lease())
	}

	says := keys.DecodeClaim(claim.Value)
	if says.Owner != "web-1" || says.Mode != keys.Exclusive ||
		says.Labels["zone"] != "x" || says.Labels["job"] != "7" || string(says.Value) != "v" {
		t.Errorf("claim says %+v, want owner web-1, exclusive, the labels of both and the value", says)
	}
	if age := time.Since(says.Since); age < 0 || age > time.Minute {
		t.Errorf("claim was put %v ago, want just now", age)
	}

	if got, want := l.Sequencer(), (fencing.Sequencer{Lock: "a/b", Token: l.Token()}); got != want {
		t.Errorf("sequencer %v, want %v", got, want)
	}
}

func TestLocksOfOneClientExcludeEachOther(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")

	const workers, rounds = 8, 25
	var s section
	done := make(chan error, workers)
	for range workers {
		go func() {
			for range rounds {
				err := c.Do(context.Background(), "counter", func(context.Context, *client.Lock) error {
					s.pass(t)
					return nil
				})
				if err != nil {
					done <- err
					return
				}
			}
			done <- nil
		}()
	}

	for range workers {
		if err := locktest.Await(t, done, "a worker"); err != nil {
			t.Error(err)
		}
	}
	if got := s.passed.Load(); got != workers*rounds {
		t.Errorf("the lock was held %d times, want %d", got, workers*rounds)
	}
}

// The cluster is unreachable for longer than the request timeout and the TTL. Calls that wait for a lock
// keep waiting, whether they began before the outage or during it, and succeed in a new session.
func TestWaitThroughAnOutage(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	proxy := netfault.New(t, cluster.Endpoint(0))
	c := newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: 4 * time.Second, RequestTimeout: time.Second})
	holder := newSession(t, newClient(t, cluster, "holder"), time.Minute)
	calls := map[string]func(name string) error{
		"Lock": func(name string) error { return errOf(c.Lock(t.Context(), name)) },
		"a candidate": func(name string) error {
			return errOf(c.Acquire(t.Context(), name, client.Options{Value: []byte("me"), Labels: keys.Election.Labels()}))
		},
		"Update": func(name string) error { return c.Update(t.Context(), name, increment) },
	}

	waiting := map[string]<-chan error{}
	for how, call := range calls {
		name := "before/" + how
		mustLock(t, holder, name)
		waiting[name] = goCall(func() error { return call(name) })
		awaitQueue(t, etcd, name, 2)
	}
	witness := mustLock(t, c, "witness")

	proxy.Refuse()
	proxy.Reset()
	for how, call := range calls {
		name := "during/" + how
		waiting[name] = goCall(func() error { return call(name) })
	}
	locktest.Await(t, witness.Done(), "the loss of the default session")
	awaitQueue(t, etcd, "witness", 0) // its lease has expired
	wantError(t, "TryLock", errOf(c.TryLock(t.Context(), "free")), client.ErrUnavailable)
	for name, ended := range waiting {
		if len(ended) > 0 {
			t.Fatalf("%s: got %v during the outage, want it to wait", name, <-ended)
		}
	}

	require.NoError(t, holder.Close())
	proxy.Pass()
	for name, ended := range waiting {
		if err := locktest.Await(t, ended, name); err != nil {
			t.Errorf("%s: got %v, want it to succeed after the outage", name, err)
		}
	}
	for _, name := range []string{"before/Update", "during/Update"} {
		if got := readCount(t, etcd, name); got != 1 {
			t.Errorf("%s: counted %d, want 1", name, got)
		}
	}
}
