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
)

func goAll(ctx context.Context, c locker, names ...string) <-chan result[*client.LockSet] {
	return start(func() (*client.LockSet, error) { return c.AcquireAll(ctx, names, client.Options{}) })
}

func holdAll(t testing.TB, c locker, names ...string) *client.LockSet {
	t.Helper()
	return granted(t, goAll(context.Background(), c, names...))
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
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
	l := holdAll(t, c, "b", "a", "c")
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
	mustBe(t, "the records of a name that is not held", second(l.KVOf("d").Get(t.Context(), "k")), client.ErrInvalidName)
	if other := l.SequencerOf("d"); other != (fencing.Sequencer{}) {
		t.Errorf("got the sequencer %v for a name that is not held, want none", other)
	}
	bound, cancel := l.Bind(t.Context())
	defer cancel()
	_, err := c.Lock(bound, "b")
	mustBe(t, "Lock in its context", err, client.ErrReentrant)
	_, err = c.AcquireAll(bound, []string{"x", "c"}, client.Options{})
	mustBe(t, "AcquireAll in its context", err, client.ErrReentrant)
	unlock(t, l)
	mustBe(t, "second Unlock", l.Unlock(t.Context()), client.ErrNotHeld)
	receive(t, bound.Done(), "Done of the bound context")
	mustBe(t, "the bound context", context.Cause(bound), client.ErrNotHeld)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}
}

func TestAcquireAllCountsNames(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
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
	mustBe(t, "an invalid name", err, client.ErrInvalidName)
	_, err = c.AcquireAll(t.Context(), []string{"a", "b", "a"}, client.Options{})
	mustBe(t, "a repeated name", err, client.ErrInvalidName)
	for how, call := range calls {
		l, err := call(t.Context(), manyNames(client.MaxLocks)...)
		if err != nil {
			t.Errorf("%s of %d names: %v", how, client.MaxLocks, err)
			continue
		}
		if got := len(l.Names()); got != client.MaxLocks {
			t.Errorf("%s: %d names, want %d", how, got, client.MaxLocks)
		}
		unlock(t, l)
		awaitClaims(t, etcd, "fencelock/lock/many/", 0)
	}
	one := holdAll(t, c, "single")
	unlock(t, one)
}

// Callers with overlapping sets of locks, in any order, never deadlock, and never hold
// the same lock at once.
func TestAcquireAllDoesNotDeadlock(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	rng := random(t)
	clients := []*client.Client{member(t, cluster, "a"), member(t, cluster, "b"), member(t, cluster, "c")}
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
					l := hold(t, clients[i%3], set[0])
					ledgers[set[0]].enter(t, i, l.Token())
					unlock(t, l)
					continue
				}
				l := holdAll(t, clients[i%3], set...)
				for _, name := range l.Names() {
					ledgers[name].enter(t, i, l.Token())
				}
				unlock(t, l)
			}
		})
	}
	working.Wait()
	awaitClaims(t, etcd, "fencelock/lock/many/", 0)
}

// Two callers name the same locks in opposite orders.
func TestAcquireAllInOppositeOrders(t *testing.T) {
	cluster := oneMember(t)
	a, b := member(t, cluster, "a"), member(t, cluster, "b")
	var working sync.WaitGroup
	for i := range 8 {
		working.Go(func() {
			for range 15 {
				if i%2 == 0 {
					unlock(t, holdAll(t, a, "x", "y"))
				} else {
					unlock(t, holdAll(t, b, "y", "x"))
				}
			}
		})
	}
	working.Wait()
}

// One of the claims is deleted by hand. The whole handle ends, and the other locks become
// free.
func TestLosingOneLockLosesAll(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	l := holdAll(t, s, "x", "y", "z")
	other := waitFor(t, etcd, member(t, cluster, "b"), "z", 2)
	start := time.Now()
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "y")[0].Key)); err != nil {
		t.Fatal(err)
	}
	receive(t, l.Done(), "Done")
	if took := time.Since(start); took > soon {
		t.Errorf("the loss was noticed after %v, want about a second", took)
	}
	mustBe(t, "Err", l.Err(), client.ErrLost)
	mustBe(t, "its context", context.Cause(l.Context()), client.ErrLost)
	mustBe(t, "Put", second(l.KVOf("x").Put(t.Context(), "k", nil)), client.ErrLost)
	unlock(t, granted(t, other))
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}
	if err := s.Err(); err != nil {
		t.Errorf("the session: got %v, want it alive", err)
	}
	unlock(t, holdAll(t, s, "x", "y", "z"))
}

// Unlock finds that one claim is gone before anyone else has noticed.
func TestUnlockAllAfterALossIsLost(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	l := holdAll(t, member(t, cluster, "a"), "x", "y", "z")
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "y")[0].Key)); err != nil {
		t.Fatal(err)
	}
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
	for _, name := range l.Names() {
		awaitQueue(t, etcd, name, 0)
	}
}

func TestAcquireAllWithTryIsAllOrNothing(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	a, b := member(t, cluster, "a"), member(t, cluster, "b")
	held := hold(t, a, "y")
	unlock(t, hold(t, b, "warm"))
	before := revision(t, etcd)
	_, err := b.AcquireAll(t.Context(), []string{"x", "y", "z"}, client.Options{Try: true})
	lockedError(t, "AcquireAll with Try", err, "a", held.Token())
	if got := revision(t, etcd); got != before {
		t.Errorf("a refused try made %d commits, want none", got-before)
	}
	for _, name := range []string{"x", "z"} {
		if got := queueOf(t, etcd, name); len(got) != 0 {
			t.Errorf("queue of %s: %v, want none", name, keysOf(got))
		}
	}
	unlock(t, held)
	l, err := b.AcquireAll(t.Context(), []string{"x", "y", "z"}, client.Options{Try: true})
	if err != nil {
		t.Fatal(err)
	}
	_, err = a.TryLock(t.Context(), "z")
	lockedError(t, "TryLock of one of them", err, "b", l.Token())
	unlock(t, l)
}

// If many tries race, one of them wins at a time, and the others leave nothing behind.
func TestAcquireAllWithTryRaces(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{member(t, cluster, "a"), member(t, cluster, "b")}
	for range 5 {
		var mu sync.Mutex
		var won []*client.LockSet
		var racing sync.WaitGroup
		for i := range 16 {
			racing.Go(func() {
				l, err := clients[i%2].AcquireAll(context.Background(), []string{"x", fmt.Sprint("own/", i), "y"}, client.Options{Try: true})
				if err != nil {
					mustBe(t, "AcquireAll with Try", err, client.ErrLocked)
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
		unlock(t, won[0])
	}
}

func TestCancelledAcquireAllLeavesNothing(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "waiter")
	held := hold(t, member(t, cluster, "holder"), "y")
	leavesNothing := func(began time.Time) {
		t.Helper()
		for name, want := range map[string]int{"x": 0, "y": 1, "z": 0} {
			leavesOnly(t, etcd, began, queuePrefix(name), want)
		}
	}

	began := time.Now()
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goAll(ctx, c, "x", "y", "z")
	awaitQueue(t, etcd, "z", 1)
	cancel()
	mustBe(t, "cancelled", receive(t, waiting, "AcquireAll").err, context.Canceled)
	leavesNothing(began)

	began = time.Now()
	err := timeOut(t, 200*time.Millisecond, func(ctx context.Context) error {
		return second(c.AcquireAll(ctx, []string{"x", "y", "z"}, client.Options{}))
	})
	mustBe(t, "out of time", err, context.DeadlineExceeded)
	lockedError(t, "out of time", err, "holder", held.Token())
	leavesNothing(began)
	unlock(t, held)
}

// One claim ends while the caller still waits for another lock. The set is never granted.
func TestAcquireAllWithALostClaimIsNotGranted(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"x", "z"} { // before and after the lock that the caller waits for
		t.Run(lost, func(t *testing.T) {
			cluster := oneMember(t)
			etcd := cluster.Client(t)
			held := hold(t, member(t, cluster, "holder"), "y")
			waiting := goAll(t.Context(), member(t, cluster, "waiter"), "x", "y", "z")
			awaitQueue(t, etcd, "y", 2)
			if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, lost)[0].Key)); err != nil {
				t.Fatal(err)
			}
			taker := hold(t, member(t, cluster, "taker"), lost)
			unlock(t, held)
			mustBe(t, "AcquireAll", receive(t, waiting, "AcquireAll").err, client.ErrLost)
			if err := taker.Err(); err != nil {
				t.Errorf("who took the lock over: %v", err)
			}
			for name, want := range map[string]int{"x": 0, "y": 0, "z": 0, lost: 1} {
				awaitQueue(t, etcd, name, want)
			}
		})
	}
}

// Such a set does not keep others waiting for long either, even if the lock it waits for
// is never released: it checks all of its claims every few seconds.
func TestAcquireAllWithALostClaimGivesUp(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "y")
	waiting := goAll(t.Context(), member(t, cluster, "waiter"), "x", "y", "z")
	awaitQueue(t, etcd, "y", 2)
	other := waitFor(t, etcd, member(t, cluster, "other"), "z", 2)
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "x")[0].Key)); err != nil {
		t.Fatal(err)
	}
	unlock(t, granted(t, other))
	mustBe(t, "AcquireAll", receive(t, waiting, "AcquireAll").err, client.ErrLost)
	unlock(t, held)
}

// Single locks, shared locks and sets are in the same queues.
func TestAcquireAllAmongOtherKinds(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	a, b := member(t, cluster, "a"), member(t, cluster, "b")
	reader := share(t, a, "x")
	single := hold(t, a, "y")
	all := goAll(t.Context(), b, "x", "y")
	awaitQueue(t, etcd, "x", 2)
	late := waitFor(t, etcd, member(t, cluster, "c"), "y", 3)
	unlock(t, single)
	unlock(t, hold(t, a, "other"))
	notYet(t, all, "AcquireAll behind a reader")
	unlock(t, reader)
	l := granted(t, all)
	if _, err := a.AcquireShared(t.Context(), "x", client.Options{Try: true}); err == nil {
		t.Error("AcquireShared with Try of a lock of the set: got it, want ErrLocked")
	}
	unlock(t, l)
	unlock(t, granted(t, late))
}

// If its lease ends while it waits, the set is lost and leaves nothing behind.
func TestAcquireAllWithoutALeaseIsLost(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "y")
	s := session(t, member(t, cluster, "waiter"), time.Minute)
	waiting := goAll(t.Context(), s, "x", "y", "z")
	awaitQueue(t, etcd, "y", 2)
	revoke(t, etcd, s)
	mustBe(t, "AcquireAll", receive(t, waiting, "AcquireAll").err, client.ErrLost)
	unlock(t, held)
	l := holdAll(t, session(t, member(t, cluster, "b"), time.Minute), "x", "y", "z")
	unlock(t, l)
}

// Another goroutine of the same client waits for several locks, and is first in the queue
// of one.
func TestTryBesideAWaitingSet(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: limit})
	held := hold(t, member(t, cluster, "b"), "stock")
	ctx, cancel := context.WithCancel(t.Context())
	set := make(chan error, 1)
	go func() {
		_, err := c.AcquireAll(ctx, []string{"orders", "stock"}, client.Options{})
		set <- err
	}()
	awaitQueue(t, cluster.Client(t), "stock", 2)
	began := time.Now()
	_, err := c.TryLock(t.Context(), "orders")
	mustBe(t, "TryLock", err, client.ErrLocked)
	if took := time.Since(began); took > limit/2 {
		t.Errorf("it took %v, want it not to wait for its RequestTimeout", took)
	}
	cancel()
	mustBe(t, "AcquireAll", receive(t, set, "AcquireAll"), context.Canceled)
	unlock(t, held)
}
