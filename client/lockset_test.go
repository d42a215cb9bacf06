package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func goLockAll(ctx context.Context, c locker, names ...string) <-chan locktest.Result[client.LockSet] {
	return locktest.Go(func() (client.LockSet, error) { return c.AcquireAll(ctx, names, client.Options{}) })
}

func mustLockAll(t testing.TB, c locker, names ...string) client.LockSet {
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
	if len(l) != 3 || l[1].Token() >= l[0].Token() || l[0].Token() >= l[2].Token() {
		t.Fatalf("got %v, want three locks that were taken in the order of their names", l)
	}

	bound, cancel := l.Bind(t.Context())
	defer cancel()
	for i, name := range []string{"b", "a", "c"} {
		if queue := queueOf(t, etcd, name); len(queue) != 1 || queue[0].CreateRevision != int64(l[i].Token()) {
			t.Errorf("queue of %s: %v, want one claim with token %v", name, keysOf(queue), l[i].Token())
		}
		if got, _ := fencing.FromContext(bound, name); got != l[i].Sequencer() {
			t.Errorf("its context carries %v for %s, want %v", got, name, l[i].Sequencer())
		}
	}

	_, err := c.Lock(bound, "b")
	wantError(t, "Lock in its context", err, client.ErrReentrant)
	_, err = c.AcquireAll(bound, []string{"x", "c"}, client.Options{})
	wantError(t, "AcquireAll in its context", err, client.ErrReentrant)
	err = c.UpdateAll(bound, []string{"0", "c"}, move("0", "c"))
	wantError(t, "UpdateAll in its context", err, client.ErrReentrant)

	require.NoError(t, l.Unlock(bound)) // the release cancels that context
	wantError(t, "second Unlock", l.Unlock(t.Context()), client.ErrNotHeld)
	locktest.Await(t, bound.Done(), "Done of the bound context")
	wantError(t, "the bound context", context.Cause(bound), client.ErrNotHeld)
	awaitClaims(t, etcd, "fencelock/lock/", 0)
}

func TestAcquireAllCountsNames(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "a")
	calls := map[string]func(context.Context, ...string) (client.LockSet, error){}
	for how, try := range map[string]bool{"a wait": false, "a try": true} {
		calls[how] = func(ctx context.Context, names ...string) (client.LockSet, error) {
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
		if got := len(l); got != client.MaxLocks {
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
				for _, lock := range l {
					ledgers[lock.Name()].enter(t, i, lock.Token())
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

// One of the claims is deleted by hand. The work is told to stop, and keeps the other locks until it has.
func TestLosingOneLockOfASet(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)
	l := mustLockAll(t, s, "x", "y", "z")
	other := startWaiter(t, etcd, newClient(t, cluster, "b"), "z", 2)

	bound, cancel := l.Bind(t.Context())
	defer cancel()

	began := time.Now()
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "y")[0].Key)); err != nil {
		t.Fatal(err)
	}
	locktest.Await(t, bound.Done(), "Done")
	if took := time.Since(began); took > noticeTimeout {
		t.Errorf("the loss was noticed after %v, want about a second", took)
	}

	wantError(t, "Err", l.Err(), client.ErrLost)
	wantError(t, "its context", context.Cause(bound), client.ErrLost)
	wantError(t, "Update", l.Update(t.Context(), move("x", "z")), client.ErrLost)

	require.NoError(t, l[2].Err())
	wantError(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	mustUnlock(t, locktest.AwaitGrant(t, other))
	awaitClaims(t, etcd, "fencelock/lock/", 0)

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
	awaitClaims(t, etcd, "fencelock/lock/", 0)
}

// If many tries race, one of them wins at a time, and the others leave nothing behind.
func TestAcquireAllWithTryRaces(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}

	for range 5 {
		var mu sync.Mutex
		var won []client.LockSet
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
		awaitClaims(t, etcd, "fencelock/lock/", 3) // on a busy machine, a loser leaves its release to the background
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
	awaitQueue(t, etcd, "y", 2)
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

// A set that loses an earlier lock stops waiting, even if the next one is never released.
func TestAcquireAllWithALostClaimGivesUp(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "holder"), "y")
	waiting := goLockAll(t.Context(), newClient(t, cluster, "waiter"), "w", "x", "y", "z")
	awaitQueue(t, etcd, "y", 2)

	require.Must(etcd.Delete(t.Context(), string(queueOf(t, etcd, "w")[0].Key)))(t)
	wantError(t, "AcquireAll", locktest.Await(t, waiting, "AcquireAll").Err, client.ErrLost)
	awaitQueue(t, etcd, "y", 1)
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

// Callers that nest the same locks leave no gap, and the set still gets its turn.
func TestSetKeepsItsPlace(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, before, after := cluster.Client(t), newClient(t, cluster, "before"), newClient(t, cluster, "after")

	outer := mustLock(t, before, "a")
	waiting := goLockAll(t.Context(), newClient(t, cluster, "set"), "b", "a")
	awaitQueue(t, etcd, "a", 2)
	next := startWaiter(t, etcd, after, "a", 3)
	mustUnlock(t, mustLock(t, before, "b"))
	mustUnlock(t, outer)

	mustUnlock(t, locktest.AwaitGrant(t, waiting))
	mustUnlock(t, locktest.AwaitGrant(t, next))
}

func TestLimitsOfASetStartWithItsLastLock(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, held := newClient(t, cluster, "set"), mustLock(t, newClient(t, cluster, "holder"), "b")
	waiting := locktest.Go(func() (client.LockSet, error) {
		return c.AcquireAll(t.Context(), []string{"a", "b"}, client.Options{MaxDuration: time.Second})
	})
	awaitQueue(t, cluster.Client(t), "b", 2)

	// A lock that was taken after "a", with the same limit, shows when that would have run out.
	later := require.Must(c.Acquire(bounded(t), "later", client.Options{MaxDuration: time.Second}))(t)
	locktest.Await(t, later.Done(), "the limit")
	mustUnlock(t, held)

	for _, l := range locktest.AwaitGrant(t, waiting) {
		locktest.Await(t, l.Done(), "the limit")
		wantError(t, l.Name(), l.Err(), client.ErrOverdue)
	}
}

// A set that is larger than a session's limit stays in one session, or it could not be updated in one commit.
func TestSetStaysInOneSession(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "set")
	c.SetRetireThreshold(2)
	set, later := mustLockAll(t, c, "a", "b", "c", "d"), mustLock(t, c, "e")
	require.NoError(t, set.Update(bounded(t), move("a", "d")))
	if set[0].Claim().Lease == later.Claim().Lease {
		t.Error("the next lock is in the same session, want the set to have filled it")
	}
}

// If an outage outlasts the default session between two locks, the call starts over in a new one.
func TestSetStartsOverInANewSession(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, held := newClient(t, cluster, "set"), mustLock(t, newClient(t, cluster, "holder"), "b")
	waiting := goLockAll(t.Context(), c, "a", "b")
	awaitQueue(t, cluster.Client(t), "b", 2)

	c.DefaultSession().Lose()
	mustUnlock(t, held)
	require.NoError(t, locktest.AwaitGrant(t, waiting).Update(bounded(t), move("a", "b")))
}

// An update that finds one of its claims gone says which, and writes nothing.
func TestUpdateAllNamesTheLockThatWasBroken(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, operator := newClient(t, cluster, "payer"), newClient(t, cluster, "operator")
	err := c.UpdateAll(bounded(t), []string{"a", "b"}, func(ctx context.Context, txs kv.Txs) error {
		if err := move("a", "b")(ctx, txs); err != nil { // without fences, only the run under the locks gets past this
			return err
		}
		return operator.Break(bounded(t), require.Must(operator.Inspect(bounded(t), "b"))(t).Holders[0], "")
	})

	wantError(t, "UpdateAll", err, client.ErrLost)
	if broken, ok := errors.AsType[*fencing.BrokenError](err); !ok || broken.Lock != "b" {
		t.Errorf("got %v, want the break of b", err)
	}
	if got := readCount(t, cluster.Client(t), "a"); got != 0 {
		t.Errorf("counted %d, want 0", got)
	}
}
