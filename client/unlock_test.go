package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A released lock is free soon. For this client, it is free at once, and after Close for
// all.
func TestRelease(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
	for range 20 {
		l := hold(t, c, "orders")
		l.UnlockAsync()
		mustBe(t, "Err", l.Err(), client.ErrNotHeld)
		next, err := c.TryLock(t.Context(), "orders")
		if err != nil {
			t.Fatalf("TryLock after UnlockAsync: %v", err)
		}
		next.UnlockAsync()
		next.UnlockAsync() // does nothing
		mustBe(t, "Unlock after UnlockAsync", next.Unlock(t.Context()), client.ErrNotHeld)
	}
	awaitQueue(t, etcd, "orders", 0)
	before := revision(t, etcd)
	const rounds = 50
	for range rounds {
		hold(t, c, "orders").UnlockAsync()
	}
	awaitQueue(t, etcd, "orders", 0)
	if got := revision(t, etcd) - before; got > rounds*5/4 {
		t.Errorf("%d commits for %d locks, each released, want about one each", got, rounds)
	}
	hold(t, c, "orders").UnlockAsync()
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if got := queueOf(t, etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v after Close, want none", keysOf(got))
	}
}

func TestUnlockTwiceIsNotHeld(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
	first := hold(t, c, "orders")
	unlock(t, first)
	second := hold(t, c, "orders") // with the same key again
	mustBe(t, "second Unlock", first.Unlock(t.Context()), client.ErrNotHeld)
	if got := queueOf(t, etcd, "orders"); len(got) != 1 || got[0].CreateRevision != int64(second.Token()) {
		t.Errorf("queue %v, want the second claim alone", keysOf(got))
	}
	if err := second.Err(); err != nil {
		t.Errorf("the second lock: got %v, want it held", err)
	}
}

// A deferred Unlock often gets a context that has ended. The lock is released all the same.
func TestUnlockWithAnEndedContextReleases(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	s := session(t, member(t, cluster, "a"), time.Hour)
	l := hold(t, s, "orders")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.Unlock(ctx); err != nil { // the answer may be faster than Unlock
		mustBe(t, "Unlock", err, client.ErrUncertain, context.Canceled)
	}
	mustBe(t, "Err", l.Err(), client.ErrNotHeld)
	next, err := s.TryLock(t.Context(), "orders")
	require.NoError(t, err)
	unlock(t, next)
	awaitQueue(t, cluster.Client(t), "orders", 0)
}

// Unlock returns when its context ends, long before the request timeout. The release goes on.
func TestUnlockObeysItsContext(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newFaulty(t, time.Hour)
		h := k.get(t, f.Session)
		deletion := f.faults.Set(grpcfault.All, deletesUnder(k.under), grpcfault.Drop)
		ctx, cancel := context.WithCancel(t.Context())
		unlocking := goCall(func() error { return h.Unlock(ctx) })
		intercepted(t, deletion)
		cancel()
		mustBe(t, "Unlock", receiveWithin(t, promptly, unlocking, "Unlock"), client.ErrUncertain, context.Canceled)
		mustBe(t, "Err", h.Err(), client.ErrNotHeld)
		if got := claimsUnder(t, f.etcd, k.under); got != k.claims {
			t.Fatalf("%d claims, want %d, whose deletions have not arrived", got, k.claims)
		}
		f.faults.Clear()
		awaitClaims(t, f.etcd, k.under, 0)
	})
}

func TestLostIsNotNotHeld(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	l := hold(t, s, "orders")
	revoke(t, etcd, s)
	receive(t, l.Done(), "Done of a lost lock")
	for range 2 {
		err := l.Unlock(t.Context())
		mustBe(t, "Unlock of a lost lock", err, client.ErrLost)
		mustNotBe(t, "Unlock of a lost lock", err, client.ErrNotHeld)
	}
}

// Unlock reports a loss that the owner has not noticed.
func TestUnlockFindsThatTheClaimIsGone(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	l := hold(t, member(t, cluster, "a"), "orders")
	if _, err := etcd.Delete(t.Context(), string(claimOf(t, etcd, l).Key)); err != nil {
		t.Fatal(err)
	}
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	mustBe(t, "Err after it", l.Err(), client.ErrLost)
}

func TestUnlockWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)
	l := hold(t, f, "orders")
	f.faults.Set(grpcfault.All, claimDelete("orders"), grpcfault.LoseAnswer)
	start := time.Now()
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrUncertain)
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Unlock took %v, want about the RequestTimeout of 2 s", took)
	}
	mustBe(t, "second Unlock", l.Unlock(t.Context()), client.ErrNotHeld)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v, want none", keysOf(got))
	}
}

func TestEveryUnlockWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newFaulty(t, limit)
		h := k.get(t, f.Session)
		f.faults.Set(1, deletesUnder(k.under), grpcfault.LoseAnswer)
		if err := h.Unlock(t.Context()); err != nil && !errors.Is(err, client.ErrUncertain) {
			t.Errorf("got %v, want nil or ErrUncertain", err)
		}
		if got := claimsUnder(t, f.etcd, k.under); got != 0 {
			t.Errorf("%d claims left, want none", got)
		}
		mustBe(t, "second release", h.Unlock(t.Context()), client.ErrNotHeld)
		unlock(t, k.get(t, f.Session))
	})
}

// A release never arrives, while renewals continue. The claims still go away.
func TestEveryUnlockThatNeverArrives(t *testing.T) {
	eachKind(t, func(t *testing.T, k kind) {
		t.Parallel()
		f := newHedging(t, 2*time.Second)
		h := k.get(t, f.Session)
		f.faults.Set(grpcfault.All, deletesUnder(k.under), grpcfault.Hang)
		mustBe(t, "release", h.Unlock(t.Context()), client.ErrUncertain)
		if got := claimsUnder(t, f.etcd, k.under); got != k.claims {
			t.Fatalf("%d claims, want %d, whose deletes never arrived", got, k.claims)
		}
		f.faults.Clear()
		awaitClaims(t, f.etcd, k.under, 0)
		unlock(t, k.get(t, f.Session))
	})
}

// A release arrives when the same session holds again. It does not affect the newer
// claims.
func TestEveryUnlockThatLandsLate(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newHedging(t, limit)
		for _, fault := range []grpcfault.Fault{grpcfault.Pass, grpcfault.Hang, grpcfault.LoseAnswer} {
			h := k.get(t, f.Session)
			seen := f.faults.Set(1, deletesUnder(k.under), fault)
			if err := h.Unlock(t.Context()); err != nil && !errors.Is(err, client.ErrUncertain) {
				t.Errorf("release: %v", err)
			}
			next := k.get(t, f.Session)
			grpcfault.Land(t, f.etcd, intercepted(t, seen))
			stillHeld(t, f, k, next)
			unlock(t, next)
			f.faults.Clear()
		}
		awaitClaims(t, f.etcd, k.under, 0)
	})
}

// A delete is applied after the same session has locked again. It does not affect the
// newer lock.
func TestLateDeleteLeavesTheNewerLock(t *testing.T) {
	t.Parallel()
	check := func(t *testing.T, f *faulty, l *client.Lock, request *pb.TxnRequest) {
		t.Helper()
		if grpcfault.Land(t, f.etcd, request) {
			t.Error("the late delete's compares held, want them to fail: the claim is another one")
		}
		if got := queueOf(t, f.etcd, "orders"); len(got) != 1 || got[0].CreateRevision != int64(l.Token()) {
			t.Errorf("queue %v, want the newer claim alone", keysOf(got))
		}
		if err := l.Err(); err != nil {
			t.Errorf("the newer lock: got %v, want it held", err)
		}
	}
	t.Run("repeated", func(t *testing.T) { // its reply came, so the newer claim has the same key
		f := newFaulty(t, limit)
		seen := f.faults.Set(1, claimDelete("orders"), grpcfault.Pass)
		first := hold(t, f, "orders")
		key := string(claimOf(t, f.etcd, first).Key)
		unlock(t, first)
		second := hold(t, f, "orders")
		if got := string(claimOf(t, f.etcd, second).Key); got != key {
			t.Errorf("the second claim lies at %s, want %s again, since its past is certain", got, key)
		}
		check(t, f, second, intercepted(t, seen))
	})
	t.Run("timed out", func(t *testing.T) {
		f := newHedging(t, limit)
		first := hold(t, f, "orders")
		late := f.faults.Set(1, claimDelete("orders"), grpcfault.Hang)
		unlock(t, first) // by the second attempt
		second := hold(t, f, "orders")
		check(t, f, second, intercepted(t, late))
		unlock(t, second)
	})
}

// A delete was lost, and the lock had been broken. The next attempt finds no claim, but
// it was not this Unlock that removed it.
func TestUnlockOfABrokenLockIsLost(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, limit)
	l := hold(t, f, "orders")
	f.faults.Set(1, claimDelete("orders"), func(r grpcfault.Request) error {
		other := connect(t, client.Config{Etcd: f.etcd})
		if err := other.Break(context.Background(), client.Claim{Lock: "orders", Token: l.Token()}, ""); err != nil {
			t.Errorf("break: %v", err)
		}
		return grpcfault.Drop(r)
	})
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
}

// meanwhile is what happens to the locks while the first delete of Unlock is lost.
type meanwhile func(t *testing.T, f *faulty, l *client.LockSet)

// taken lets another client take a lock that is free, and work behind its fence.
func taken(lock string) meanwhile {
	return func(t *testing.T, f *faulty, _ *client.LockSet) {
		next := hold(t, connect(t, client.Config{Etcd: f.etcd, Owner: "next"}), lock)
		if _, err := next.KV().Put(context.Background(), "balance", []byte("9")); err != nil {
			t.Errorf("put of the next holder: %v", err)
		}
		unlock(t, next)
	}
}

func broken(lock string) meanwhile {
	return func(t *testing.T, f *faulty, l *client.LockSet) {
		if err := connect(t, client.Config{Etcd: f.etcd}).Break(context.Background(), client.Claim{Lock: lock, Token: l.Token()}, ""); err != nil {
			t.Errorf("break: %v", err)
		}
	}
}

func deleted(lock string) meanwhile {
	return func(t *testing.T, f *faulty, _ *client.LockSet) {
		if _, err := f.etcd.Delete(context.Background(), f.key(lock, 0)); err != nil {
			t.Errorf("delete: %v", err)
		}
	}
}

func revoked(t *testing.T, f *faulty, _ *client.LockSet) { revoke(t, f.etcd, f.Session) }

// If the first delete has arrived, and only its answer is lost, Unlock succeeds. Otherwise
// the lock was lost.
func TestAmbiguousUnlock(t *testing.T) {
	t.Parallel()
	one, several := []string{"orders"}, []string{"orders", "stock"}
	for _, c := range []struct {
		name    string
		locks   []string
		arrives bool
		then    []meanwhile
	}{
		{"released, and held by the next", one, true, []meanwhile{taken("orders")}},
		{"several released", several, true, nil},
		{"several released, and held by the next", several, true, []meanwhile{taken("orders")}}, // "stock" may go with the next transaction
		{"broken, and held by the next", one, false, []meanwhile{broken("orders"), taken("orders"), taken("orders")}},
		{"revoked", one, false, []meanwhile{revoked}},
		{"several revoked", several, false, []meanwhile{revoked}},
		{"one of several broken", several, false, []meanwhile{broken("stock")}},
		{"one of several broken, and held by the next", several, false, []meanwhile{broken("stock"), taken("stock")}},
		{"one of several deleted by hand", several, false, []meanwhile{deleted("stock")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFaulty(t, limit)
			l := holdAll(t, f, c.locks...)
			leave := deletesUnder("fencelock/lock/")
			f.faults.Set(1, leave, func(r grpcfault.Request) error {
				answer := grpcfault.Drop(r)
				if c.arrives {
					answer = grpcfault.LoseAnswer(r)
				}
				for _, happens := range c.then {
					happens(t, f, l)
				}
				return answer
			})
			err := l.Unlock(t.Context())
			if lost := errors.Is(err, client.ErrLost); lost == c.arrives || c.arrives && err != nil {
				t.Errorf("Unlock: got %v, want it lost: %t", err, !c.arrives)
			}
			awaitClaims(t, f.etcd, "fencelock/lock/", 0)
		})
	}
}

// The release closes a retired session, which must not hide that the claim was gone.
func TestUnlockOfABrokenLockInARetiredSession(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "holder")
	s := session(t, c, time.Minute)
	l := hold(t, s, "orders")
	s.Retire()
	breakLock(t, c, l.Name(), l.Token())
	mustBe(t, "Unlock", l.Unlock(bounded(t)), client.ErrLost)
}
