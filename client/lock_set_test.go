package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func goLockAll(ctx context.Context, c locker, names ...string) <-chan locktest.Result[*client.LockSet] {
	return locktest.Go(func() (*client.LockSet, error) { return c.AcquireAll(ctx, names, client.Options{}) })
}

func mustLockAll(t testing.TB, c locker, names ...string) *client.LockSet {
	t.Helper()
	return locktest.AwaitGrant(t, goLockAll(context.Background(), c, names...))
}

// manyNames returns n names of locks, in no order.
func manyNames(n int) []string {
	var names []string
	for i := range n {
		names = append(names, fmt.Sprintf("many/%d", i))
	}
	return names
}

func TestLockSetHasEachLock(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "a")

	l := mustLockAll(t, c, "b", "a", "c")
	if got, want := l.Names(), []string{"a", "b", "c"}; !slices.Equal(got, want) {
		t.Errorf("names %v, want %v", got, want)
	}

	for _, name := range l.Names() {
		queue := queueOf(t, etcd, name)
		if len(queue) != 1 || queue[0].CreateRevision != int64(l.Token()) {
			t.Errorf("queue of %s: %v, want one claim with token %v", name, keysOf(queue), l.Token())
		}
		if got, want := l.SequencerOf(name), (fencing.Sequencer{Lock: name, Token: l.Token()}); got != want {
			t.Errorf("sequencer %v, want %v", got, want)
		}
		if got, ok := fencing.FromContext(l.Context(), name); !ok || got != l.SequencerOf(name) {
			t.Errorf("its context carries %v, %t for %s", got, ok, name)
		}
		if _, err := l.KVOf(name).Put(t.Context(), "k", []byte(name)); err != nil {
			t.Errorf("put behind %s: %v", name, err)
		}
		if first, second := l.KVOf(name), l.KVOf(name); first != second {
			t.Errorf("KV(%q) is not always the same handle", name)
		}
	}

	wantError(t, "the records of a name that is not held", errOf(l.KVOf("d").Get(t.Context(), "k")), client.ErrInvalidName)
	if other := l.SequencerOf("d"); other != (fencing.Sequencer{}) {
		t.Errorf("got the sequencer %v for a name that is not held, want none", other)
	}

	bound, cancel := l.Bind(t.Context())
	defer cancel()
	_, err := c.Lock(bound, "b")
	wantError(t, "Lock in its context", err, client.ErrReentrant)
	_, err = c.AcquireAll(bound, []string{"x", "c"}, client.Options{})
	wantError(t, "AcquireAll in its context", err, client.ErrReentrant)

	mustUnlock(t, l)
	wantError(t, "second Unlock", l.Unlock(t.Context()), client.ErrNotHeld)
	locktest.Await(t, bound.Done(), "Done of the bound context")
	wantError(t, "the bound context", context.Cause(bound), client.ErrNotHeld)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}
}

func TestAcquireAllCountsNames(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "a")
	calls := map[string]func(context.Context, ...string) (*client.LockSet, error){}
	for how, try := range map[string]bool{"a wait": false, "a try": true} {
		calls[how] = func(ctx context.Context, names ...string) (*client.LockSet, error) {
			return c.AcquireAll(ctx, names, client.Options{Try: try})
		}
	}

	for what, names := range map[string][]string{"none": nil, "one too many": manyNames(client.MaxLocks + 1)} {
		for how, call := range calls {
			if _, err := call(t.Context(), names...); err == nil || !strings.Contains(err.Error(), fmt.Sprint(len(names))) {
				t.Errorf("%s of %s: got %v, want an error that counts them", how, what, err)
			}
		}
	}

	_, err := c.AcquireAll(t.Context(), []string{"a", "b//c"}, client.Options{})
	wantError(t, "an invalid name", err, client.ErrInvalidName)
	_, err = c.AcquireAll(t.Context(), []string{"a", "b", "a"}, client.Options{})
	wantError(t, "a repeated name", err, client.ErrInvalidName)

	for how, call := range calls {
		l, err := call(t.Context(), manyNames(client.MaxLocks)...)
		if err != nil {
			t.Errorf("%s of %d names: %v", how, client.MaxLocks, err)
			continue
		}
		if got := len(l.Names()); got != client.MaxLocks {
			t.Errorf("%s: %d names, want %d", how, got, client.MaxLocks)
		}
		mustUnlock(t, l)
		awaitClaims(t, etcd, "fencelock/lock/many/", 0)
	}

	one := mustLockAll(t, c, "single")
	mustUnlock(t, one)
}

// Callers with overlapping sets of locks, in any order, never deadlock, and never hold
// the same lock at once.
func TestAcquireAllDoesNotDeadlock(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	rng := newRandom(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b"), newClient(t, cluster, "c")}
	for _, c := range clients {
		steppingBack(c)
	}
	names := manyNames(6)
	ledgers := map[string]*ledger{}
	for _, name := range names {
		ledgers[name] = &ledger{}
	}

	var working sync.WaitGroup
	for i := range 18 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		working.Go(func() {
			for range 10 {
				var set []string
				for _, j := range rng.Perm(len(names))[:1+rng.IntN(4)] {
					set = append(set, names[j])
				}
				if rng.IntN(4) == 0 { // single locks take part, too
					l := mustLock(t, clients[i%3], set[0])
					ledgers[set[0]].enter(t, i, l.Token())
					mustUnlock(t, l)
					continue
				}

				l := mustLockAll(t, clients[i%3], set...)
				for _, name := range l.Names() {
					ledgers[name].enter(t, i, l.Token())
				}
				mustUnlock(t, l)
			}
		})
	}
	working.Wait()

	awaitClaims(t, etcd, "fencelock/lock/many/", 0)
}

// Two callers name the same locks in opposite orders.
func TestAcquireAllInOppositeOrders(t *testing.T) {
	cluster := startMember(t)
	a, b := newClient(t, cluster, "a"), newClient(t, cluster, "b")

	var working sync.WaitGroup
	for i := range 8 {
		working.Go(func() {
			for range 15 {
				if i%2 == 0 {
					mustUnlock(t, mustLockAll(t, a, "x", "y"))
				} else {
					mustUnlock(t, mustLockAll(t, b, "y", "x"))
				}
			}
		})
	}
	working.Wait()
}

// One of the claims is deleted by hand. The whole handle ends, and the other locks become
// free.
func TestLosingOneLockLosesAll(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)
	l := mustLockAll(t, s, "x", "y", "z")
	other := startWaiter(t, etcd, newClient(t, cluster, "b"), "z", 2)

	began := time.Now()
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "y")[0].Key)); err != nil {
		t.Fatal(err)
	}
	locktest.Await(t, l.Done(), "Done")
	if took := time.Since(began); took > noticeTimeout {
		t.Errorf("the loss was noticed after %v, want about a second", took)
	}

	wantError(t, "Err", l.Err(), client.ErrLost)
	wantError(t, "its context", context.Cause(l.Context()), client.ErrLost)
	wantError(t, "Put", errOf(l.KVOf("x").Put(t.Context(), "k", nil)), client.ErrLost)

	mustUnlock(t, locktest.AwaitGrant(t, other))
	wantError(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}

	if err := s.Err(); err != nil {
		t.Errorf("the session: got %v, want it alive", err)
	}
	mustUnlock(t, mustLockAll(t, s, "x", "y", "z"))
}

// Unlock finds that one claim is gone before anyone else has noticed.
func TestUnlockAllAfterALossIsLost(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	l := mustLockAll(t, newClient(t, cluster, "a"), "x", "y", "z")

	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "y")[0].Key)); err != nil {
		t.Fatal(err)
	}
	wantError(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}
}

// If many tries race, one of them wins at a time, and the others leave nothing behind.
func TestAcquireAllWithTryRaces(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}

	for range 5 {
		var mu sync.Mutex
		var won []*client.LockSet
		var racing sync.WaitGroup
		for i := range 16 {
			racing.Go(func() {
				names := []string{"x", fmt.Sprint("own/", i), "y"}
				l, err := clients[i%2].AcquireAll(context.Background(), names, client.Options{Try: true})
				if err != nil {
					wantError(t, "AcquireAll with Try", err, client.ErrLocked)
					return
				}
				mu.Lock()
				defer mu.Unlock()
				won = append(won, l)
			})
		}
		racing.Wait()

		if len(won) != 1 {
			t.Fatalf("%d tries won, want one", len(won))
		}
		if got := claimsUnder(t, etcd, "fencelock/lock/"); got != 3 {
			t.Errorf("%d claims, want the winner's three", got)
		}
		mustUnlock(t, won[0])
	}
}

func TestCanceledAcquireAllLeavesNothing(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "waiter")
	held := mustLock(t, newClient(t, cluster, "holder"), "y")
	leavesNothing := func(began time.Time) {
		t.Helper()
		for name, want := range map[string]int{"x": 0, "y": 1, "z": 0} {
			wantClaimsLeft(t, etcd, began, queuePrefix(name), want)
		}
	}

	began := time.Now()
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLockAll(ctx, c, "x", "y", "z")
	awaitQueue(t, etcd, "z", 1)
	cancel()
	wantError(t, "canceled", locktest.Await(t, waiting, "AcquireAll").Err, context.Canceled)
	leavesNothing(began)

	began = time.Now()
	err := timeOut(t, 200*time.Millisecond, func(ctx context.Context) error {
		return errOf(c.AcquireAll(ctx, []string{"x", "y", "z"}, client.Options{}))
	})
	wantError(t, "out of time", err, context.DeadlineExceeded)
	wantLockedBy(t, "out of time", err, "holder", held.Token())
	leavesNothing(began)
	mustUnlock(t, held)
}

// A waiting set that has lost one claim does not block its other queues for long, even if the lock that it waits for
// is never released, because it checks all of its claims every few seconds.
func TestAcquireAllWithALostClaimGivesUp(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "holder"), "y")
	waiting := goLockAll(t.Context(), newClient(t, cluster, "waiter"), "x", "y", "z")
	awaitQueue(t, etcd, "y", 2)
	other := startWaiter(t, etcd, newClient(t, cluster, "other"), "z", 2)

	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "x")[0].Key)); err != nil {
		t.Fatal(err)
	}
	mustUnlock(t, locktest.AwaitGrant(t, other))
	wantError(t, "AcquireAll", locktest.Await(t, waiting, "AcquireAll").Err, client.ErrLost)
	mustUnlock(t, held)
}

// TryLock fails promptly if another goroutine of the same client waits for several locks and is first in this lock's queue.
func TestTryBesideAWaitingSet(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: require.Timeout})
	held := mustLock(t, newClient(t, cluster, "b"), "stock")

	ctx, cancel := context.WithCancel(t.Context())
	set := make(chan error, 1)
	go func() {
		_, err := c.AcquireAll(ctx, []string{"orders", "stock"}, client.Options{})
		set <- err
	}()
	awaitQueue(t, cluster.Client(t), "stock", 2)

	began := time.Now()
	_, err := c.TryLock(t.Context(), "orders")
	wantError(t, "TryLock", err, client.ErrLocked)
	if took := time.Since(began); took > require.Timeout/2 {
		t.Errorf("it took %v, want it not to wait for its RequestTimeout", took)
	}

	cancel()
	wantError(t, "AcquireAll", locktest.Await(t, set, "AcquireAll"), context.Canceled)
	mustUnlock(t, held)
}
