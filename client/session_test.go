package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

func TestTTLsThatCannotWorkAreRefused(t *testing.T) {
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	for _, ttl := range []time.Duration{0, -1, -time.Second, time.Millisecond, time.Second - 1} {
		if s, err := c.NewSession(t.Context(), ttl); err == nil {
			t.Errorf("NewSession with TTL %v: got lease %x, want an error", ttl, s.Lease())
		} else {
			wantOtherError(t, "NewSession", err, client.ErrUnavailable) // which would mean that a request was sent
		}

		if ttl == 0 {
			continue // the default, in a Config
		}
		if bad, err := client.New(client.Config{TTL: ttl}); err == nil {
			_ = bad.Close()
			t.Errorf("New with TTL %v: got no error, want one", ttl)
		}
	}
}

func TestTTLIsTheOneThatWasGranted(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 1) // with etcd's defaults, under which the shortest TTL is 2 s
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints()})
	etcd := cluster.Client(t)

	for ask, want := range map[time.Duration]time.Duration{
		1 * time.Second:         2 * time.Second,
		2500 * time.Millisecond: 3 * time.Second,
		15 * time.Second:        15 * time.Second,
	} {
		s := newSession(t, c, ask)
		if got := s.TTL(); got != want {
			t.Errorf("asked for %v: TTL %v, want %v", ask, got, want)
		}
		lease, err := etcd.TimeToLive(t.Context(), clientv3.LeaseID(s.Lease()))
		if err != nil || lease.GrantedTTL != int64(want/time.Second) {
			t.Errorf("asked for %v: the lease is of %v s, %v, want %v", ask, lease, err, want)
		}
	}

	l := mustLock(t, c, "orders")
	if left := time.Until(l.Deadline()); left > lease.DefaultTTL*9/10 || left < lease.DefaultTTL/2 {
		t.Errorf("deadline of the default session in %v, want a little less than nine tenths of %v", left, lease.DefaultTTL)
	}
}

// Like later deadlines, the first one is measured from when the request was sent. A slow answer does not extend it.
func TestFirstDeadlineCountsFromTheSend(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	const delay, ttl = 600 * time.Millisecond, 10 * time.Second
	slow := onCall(func(request any) {
		if _, ok := request.(*pb.LeaseGrantRequest); ok {
			<-time.NewTimer(delay).C
		}
	})

	s := newSession(t, dial(t, cluster.Endpoints(), slow...), ttl)
	answered := time.Now()
	if got, most := mustLock(t, s, "orders").Deadline(), answered.Add(ttl*9/10-delay); got.After(most) {
		t.Errorf("deadline %v after the answer, want at most %v: it was sent %v earlier", got.Sub(answered), most.Sub(answered), delay)
	}
}

// wantHeldFor fails if a lock ends within d.
func wantHeldFor(t *testing.T, l *client.Lock, d time.Duration) {
	t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-l.Done():
		t.Errorf("the lock ended: %v; want it held for %v", l.Err(), d)
	case <-timer.C:
		if err := l.Err(); err != nil {
			t.Errorf("after %v: got %v, want the lock held", d, err)
		}
	}
}

// No one has noticed yet that the session's lease is gone. The client's next call finds
// out and opens a new session. A session from NewSession is lost.
func TestEnqueueFindsTheLeaseGone(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "a")

	for what, acquire := range map[string]func(context.Context, string) (*client.Lock, error){"Lock": c.Lock, "TryLock": c.TryLock} {
		l := mustLock(t, c, "orders")
		lease := clientv3.LeaseID(claimOf(t, etcd, l).Lease)
		mustUnlock(t, l)
		if _, err := etcd.Revoke(t.Context(), lease); err != nil {
			t.Fatal(err)
		}

		l, err := acquire(t.Context(), "orders")
		if err != nil {
			t.Fatalf("%s after the lease was revoked: got %v, want the lock", what, err)
		}
		mustUnlock(t, l)
	}

	s := newSession(t, c, time.Minute)
	revoke(t, etcd, s)
	_, err := s.Lock(t.Context(), "orders")
	wantError(t, "Lock through a lost session", err, client.ErrLost)
	wantError(t, "its Err", s.Err(), client.ErrLost)
}

func TestSessionsHaveLocksOfTheirOwn(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "a")
	one, two := newSession(t, c, 5*time.Second), newSession(t, c, 5*time.Second)
	first, other := mustLock(t, one, "first"), mustLock(t, two, "second")
	_, err := two.TryLock(t.Context(), "first")
	wantError(t, "TryLock of the other session's lock", err, client.ErrLocked)

	revoke(t, etcd, one)
	locktest.Await(t, first.Done(), "Done of the lost session's lock")
	locktest.Await(t, one.Done(), "Done of the lost session")
	wantError(t, "Err of the lost session", one.Err(), client.ErrLost)
	if err := errors.Join(two.Err(), other.Err()); err != nil {
		t.Errorf("the other session: got %v, want it alive", err)
	}
}

func TestRevokedLeaseIsNoticed(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute) // no renewal for 20 s
	held := map[string]*client.Lock{"just taken": mustLock(t, s, "orders")}

	revoke(t, etcd, s)
	for what, l := range held {
		locktest.AwaitWithin(t, noticeTimeout, l.Done(), "Done of a lock "+what)
		wantError(t, what, l.Err(), client.ErrLost)
		wantError(t, what, context.Cause(l.Context()), client.ErrLost)
	}
	locktest.AwaitWithin(t, noticeTimeout, s.Done(), "Done of the session")
	wantError(t, "the session", s.Err(), client.ErrLost)
}

// A claim is deleted by hand and another client takes the lock, while the old owner still
// renews its session.
func TestBrokenClaimIsNoticed(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)
	old := mustLock(t, s, "orders")
	bound, cancel := old.Bind(t.Context())
	defer cancel()

	for _, age := range []string{"young", "older"} { // soon after the grant, and later
		t.Run(age, func(t *testing.T) {
			if age == "older" {
				old = mustLock(t, s, "others")
				wantHeldFor(t, old, 500*time.Millisecond)
				bound, cancel = old.Bind(t.Context())
				defer cancel()
			}

			if _, err := etcd.Delete(t.Context(), string(claimOf(t, etcd, old).Key)); err != nil {
				t.Fatal(err)
			}
			next := mustLock(t, newClient(t, cluster, "b"), old.Name())

			locktest.AwaitWithin(t, noticeTimeout, old.Done(), "Done of a broken lock")
			locktest.AwaitWithin(t, noticeTimeout, bound.Done(), "Done of a context bound to it")
			wantError(t, "Err", old.Err(), client.ErrLost)
			wantError(t, "cause of the bound context", context.Cause(bound), client.ErrLost)
			wantError(t, "Unlock", old.Unlock(t.Context()), client.ErrLost)

			if got := queueOf(t, etcd, old.Name()); len(got) != 1 || got[0].CreateRevision != int64(next.Token()) {
				t.Errorf("queue %v, want the new holder's claim alone", keysOf(got))
			}
			if err := errors.Join(next.Err(), s.Err()); err != nil {
				t.Errorf("the new holder and the old one's session: got %v, want both alive", err)
			}
		})
	}
}

// All packets vanish, without a reset. The local clock reports the loss at the deadline,
// when the lease still exists.
func TestLossIsReportedBeforeTheLeaseEnds(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 3)
	etcd := cluster.Client(t)
	var endpoints []string
	var stall []func()
	for _, target := range cluster.Endpoints() {
		proxy := netfault.New(t, target)
		endpoints = append(endpoints, proxy.Addr())
		stall = append(stall, proxy.Stall)
	}

	s := newSession(t, newClientWith(t, client.Config{Endpoints: endpoints}), 4*time.Second)
	l := mustLock(t, s, "orders")
	mustLock(t, newClient(t, cluster, "other"), "others")
	waiting := startWaiter(t, etcd, s, "others", 2)
	bound, cancel := l.Bind(t.Context())
	defer cancel()

	for _, f := range stall {
		f()
	}
	deadline := l.Deadline()
	locktest.Await(t, l.Done(), "Done of a lock without a network")
	late := time.Since(deadline)
	lease, err := etcd.TimeToLive(t.Context(), clientv3.LeaseID(s.Lease()))

	if late < -250*time.Millisecond || late > 5*time.Second {
		t.Errorf("loss was reported %v after the deadline, want at the deadline", late)
	}
	// The lease may be gone only if the machine was busy for longer than the margin.
	if err != nil || (lease.TTL < 0 && time.Since(deadline) < 500*time.Millisecond) {
		t.Errorf("the lease after the loss: %v, %v, want it still alive: nobody else may hold before the holder knows", lease, err)
	}

	locktest.Await(t, bound.Done(), "Done of the bound context")
	wantError(t, "a waiting Lock", locktest.Await(t, waiting, "a waiting Lock").Err, client.ErrLost)
	wantError(t, "Err", l.Err(), client.ErrLost)
	wantError(t, "the session", s.Err(), client.ErrLost)
	wantError(t, "cause of the bound context", context.Cause(bound), client.ErrLost)

	began := time.Now()
	wantError(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	wantError(t, "Put", errOf(l.KV().Put(t.Context(), "x", nil)), client.ErrLost)
	if took := time.Since(began); took > cancelTimeout {
		t.Errorf("Unlock and Put of a lost lock took %v, want no request", took)
	}
}

// One of three members hangs, and the other two are healthy.
func TestLockSurvivesAMemberThatHangs(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 3)
	var endpoints []string
	var proxies []*netfault.Proxy
	for _, target := range cluster.Endpoints() {
		proxy := netfault.New(t, target)
		endpoints = append(endpoints, proxy.Addr())
		proxies = append(proxies, proxy)
	}

	s := newSession(t, newClientWith(t, client.Config{Endpoints: endpoints}), 5*time.Second)
	l := mustLock(t, s, "orders")

	proxies[0].Stall()
	wantHeldFor(t, l, 2*s.TTL())
	mustUnlock(t, l)
	mustUnlock(t, mustLock(t, s, "orders"))
}

// If a claim is deleted, its holder learns about the loss within about a second.
func TestEveryHolderWithoutAClaimIsLost(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		cluster := startMember(t)
		etcd := cluster.Client(t)
		s := newSession(t, newClient(t, cluster, "holder"), time.Minute)
		h := k.get(t, s)

		began := time.Now()
		deleteClaims(t, etcd, k.under, clientv3.LeaseID(s.Lease()))
		locktest.Await(t, h.Done(), "Done")
		if took := time.Since(began); took > noticeTimeout {
			t.Errorf("the loss was noticed after %v, want about a second", took)
		}

		wantError(t, "Err", h.Err(), client.ErrLost)
		wantError(t, "its context", context.Cause(h.Context()), client.ErrLost)
		wantError(t, "release", h.Unlock(t.Context()), client.ErrLost)
		mustUnlock(t, k.get(t, s))
	})
}
