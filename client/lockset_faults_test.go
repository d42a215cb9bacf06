package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// interrupted is a client whose first set of the locks "a" and "b" meets a fault.
type interrupted struct {
	*faulty
	other *client.Client // without faults

	mu    sync.Mutex
	after map[string]func() // what happens once, as soon as a lock has been granted
	client.Observers
	refused []fencing.Sequencer
}

func newInterrupted(t *testing.T, timeout time.Duration) *interrupted {
	t.Helper()
	cluster := startMember(t)
	f := &interrupted{faulty: &faulty{etcd: cluster.Client(t)}, other: newClient(t, cluster, "other"), after: map[string]func(){}}
	f.client = newClientWith(t, client.Config{
		Endpoints: cluster.Endpoints(), DialOptions: f.faults.DialOptions(), Observer: f, RequestTimeout: timeout, TTL: time.Minute,
	})
	t.Cleanup(f.faults.Clear)
	eventually(t, "a session is open", func() bool { return errOf(f.client.Lock(bounded(t), "warm")) == nil })
	return f
}

func (f *interrupted) Acquired(_ context.Context, lock string, _ time.Duration, err error) {
	f.mu.Lock()
	fault := f.after[lock]
	delete(f.after, lock)
	f.mu.Unlock()
	if fault != nil && err == nil {
		fault()
	}
}

func (f *interrupted) Refused(_ context.Context, seq fencing.Sequencer, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refused = append(f.refused, seq)
}

// doAll calls DoAll in a goroutine, with work that must not run.
func (f *interrupted) doAll(ctx context.Context, t *testing.T) <-chan error {
	return goCall(func() error {
		return f.client.DoAll(ctx, []string{"b", "a"}, func(context.Context, client.LockSet) error {
			t.Error("the work ran")
			return nil
		})
	})
}

func (f *interrupted) breakLock(t *testing.T, name string) {
	t.Helper()
	holder := require.Must(f.other.Inspect(bounded(t), name))(t).Holders[0]
	require.NoError(t, f.other.Break(bounded(t), holder, "a test"))
}

// lateDeadline is a deadline that passes after "a" has been granted, and before "b" has a claim.
type lateDeadline struct {
	waitsForA bool
	bIsHeld   bool
	inFlight  bool          // the claim of "b" has been sent
	applied   bool          // that claim has been put, but its answer is lost
	silence   time.Duration // from the grant of "a" to the deadline
}

// run returns the error of DoAll.
func (d lateDeadline) run(t *testing.T) error {
	f := newInterrupted(t, require.Timeout)
	hedging(f.client) // a duplicate of the claim ends the fault
	var a *client.Lock
	if d.waitsForA {
		a = mustLock(t, f.other, "a")
	}
	if d.bIsHeld {
		mustLock(t, f.other, "b")
	}

	deadline := time.Now().Add(d.silence)
	ctx, expireAt := withChosenDeadline(t)
	if d.inFlight {
		f.faults.Set(grpcfault.All, claimPut("b"), func(r grpcfault.Request) error {
			expireAt(deadline)
			if d.applied {
				return grpcfault.LoseAnswer(r)
			}
			return grpcfault.Hang(r)
		})
	} else {
		f.after["a"] = func() { expireAt(deadline) }
	}

	reads := f.faults.Set(grpcfault.All, queueRead, grpcfault.Pass)
	done := f.doAll(ctx, t)
	if a != nil {
		awaitIntercept(t, reads)
		mustUnlock(t, a)
	}
	err := locktest.Await(t, done, "DoAll")

	f.faults.Clear()
	awaitQueue(t, f.etcd, "a", 0)
	return err
}

func TestDeadlineBetweenTwoLocks(t *testing.T) {
	t.Parallel()
	for d, want := range map[lateDeadline]error{
		{bIsHeld: true}:                   client.ErrLocked,
		{bIsHeld: true, inFlight: true}:   client.ErrLocked,
		{waitsForA: true}:                 client.ErrLocked,
		{waitsForA: true, inFlight: true}: client.ErrLocked,

		{}:               client.ErrUnavailable, // as for a free lock whose claim is not answered in time
		{inFlight: true}: client.ErrUnavailable,

		{inFlight: true, applied: true}:                  client.ErrUnavailable, // the call must not blame its own claim
		{waitsForA: true, inFlight: true, applied: true}: client.ErrLocked,

		{waitsForA: true, bIsHeld: true, inFlight: true, silence: time.Minute}: client.ErrUnavailable,
	} {
		t.Run(fmt.Sprintf("%+v", d), func(t *testing.T) {
			t.Parallel()

			// If only the lookup of the holder can tell, it has 250 ms, which a busy machine sometimes misses.
			err := d.run(t)
			for retries := 0; retries < 5 && d.bIsHeld && !d.waitsForA && errors.Is(err, client.ErrUnavailable); retries++ {
				err = d.run(t)
			}

			wantTimeout(t, err, want)
			if !strings.Contains(err.Error(), `"b"`) {
				t.Errorf("got %v, want it to name the next lock", err)
			}
			if !d.bIsHeld && (strings.Contains(err.Error(), `"b": held`) || strings.Contains(err.Error(), `"b" is held`)) {
				t.Errorf("got %v, but nobody has held b", err)
			}
		})
	}
}

// The cluster stops answering between two locks. A call that is canceled then does not wait for the release of the first.
func TestCancelBetweenTwoLocksInAnOutage(t *testing.T) {
	t.Parallel()
	f := newInterrupted(t, require.Timeout)
	ctx, cancel := context.WithCancel(t.Context())
	f.after["a"] = func() {
		f.faults.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
			cancel()
			return grpcfault.Hang(r)
		})
	}

	done := f.doAll(ctx, t)
	locktest.Await(t, ctx.Done(), "the claim of b")
	wantError(t, "DoAll", locktest.AwaitWithin(t, cancelTimeout, done, "DoAll"), context.Canceled)
	awaitQueue(t, f.etcd, "a", 1)

	f.faults.Clear()
	hedging(f.client)
	require.NoError(t, f.client.Close())
	awaitQueue(t, f.etcd, "a", 0)
	awaitQueue(t, f.etcd, "b", 0)
}

// The requests for the second lock are lost, duplicated or left without an answer. The set still holds each lock once.
func TestFaultyRequestsBetweenTwoLocks(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]grpcfault.Fault{
		"lost": grpcfault.Drop, "unanswered": grpcfault.LoseAnswer, "duplicated": grpcfault.Duplicate, "cut": grpcfault.Disconnect,
	} {
		t.Run(name, func(t *testing.T) {
			f := newInterrupted(t, require.Timeout)
			rule := f.faults.Set(1, claimPut("b"), fault)
			set := mustLockAll(t, f.client, "a", "b")
			for _, l := range set {
				f.awaitOnlyClaim(t, l)
			}

			mustUnlock(t, set)
			if grpcfault.Land(t, f.etcd, awaitIntercept(t, rule)) {
				t.Error("a late duplicate was applied")
			}
			awaitQueue(t, f.etcd, "b", 0)
		})
	}
}

// The first lock is lost during the wait for the second, or just as that is granted. The error says which and why.
func TestWorkDoesNotStartAfterALoss(t *testing.T) {
	t.Parallel()
	t.Run("broken during the wait", func(t *testing.T) {
		f := newInterrupted(t, require.Timeout)
		mustLock(t, f.other, "b")
		done := f.doAll(t.Context(), t)
		awaitQueue(t, f.etcd, "b", 2)

		f.breakLock(t, "a")
		err := locktest.Await(t, done, "DoAll")
		wantError(t, "DoAll", err, client.ErrLost)
		wantOtherError(t, "DoAll", err, context.Canceled)
		if !strings.Contains(err.Error(), `lock "a"`) {
			t.Errorf("got %v, want it to name the lock that was lost", err)
		}
		awaitQueue(t, f.etcd, "b", 1)
	})

	t.Run("broken just before the last grant", func(t *testing.T) {
		f := newInterrupted(t, require.Timeout)
		b := mustLock(t, f.other, "b")
		f.after["b"] = func() { f.breakLock(t, "a") }
		reads := f.faults.Set(grpcfault.All, queueRead, grpcfault.Pass)
		done := f.doAll(t.Context(), t)
		awaitIntercept(t, reads)

		mustUnlock(t, b)
		wantError(t, "DoAll", locktest.Await(t, done, "DoAll"), client.ErrLost)
		awaitQueue(t, f.etcd, "b", 0)
	})

	t.Run("revoked at the last grant", func(t *testing.T) {
		f := newInterrupted(t, require.Timeout)
		s := f.client.DefaultSession()
		f.after["b"] = func() {
			revoke(t, f.etcd, s)
			<-s.Done()
		}
		wantError(t, "AcquireAll", errOf(f.client.AcquireAll(bounded(t), []string{"a", "b"}, client.Options{})), client.ErrLost)
	})

	t.Run("closed during the wait", func(t *testing.T) {
		f := newInterrupted(t, require.Timeout)
		mustLock(t, f.other, "b")
		done := f.doAll(t.Context(), t)
		awaitQueue(t, f.etcd, "b", 2)

		require.NoError(t, f.client.Close())
		wantError(t, "DoAll", locktest.Await(t, done, "DoAll"), client.ErrClosed)
		awaitQueue(t, f.etcd, "a", 0)
	})
}

// Whichever lock is lost, the work is canceled, and DoAll reports the loss although the work returns nil.
func TestLossOfAnyLockCancelsTheWork(t *testing.T) {
	t.Parallel()
	f := newInterrupted(t, require.Timeout)
	for _, lost := range []string{"a", "b", "c"} {
		err := f.client.DoAll(bounded(t), []string{"b", "c", "a"}, func(ctx context.Context, _ client.LockSet) error {
			f.breakLock(t, lost)
			<-ctx.Done()
			wantError(t, "the cause", context.Cause(ctx), client.ErrLost)
			return nil
		})
		if broken, ok := errors.AsType[*fencing.BrokenError](err); !ok || broken.Lock != lost || !errors.Is(err, client.ErrLost) {
			t.Errorf("got %v, want the loss of %s", err, lost)
		}
	}
	awaitClaims(t, f.etcd, "fencelock/lock/", 1) // that of "warm"
}

// A refusal is reported and recorded only for the lock whose fence has refused.
func TestRefusalConcernsOneLockOfASet(t *testing.T) {
	t.Parallel()
	f := newInterrupted(t, require.Timeout)
	f.faults.Set(grpcfault.All, claimCheck, grpcfault.Hang)
	set := mustLockAll(t, f.client, "a", "b")
	f.faults.Set(1, writesRecord("a"), grpcfault.Before(func(grpcfault.Request) { f.breakLock(t, "b") }))

	wantError(t, "Update", set.Update(bounded(t), move("a", "b")), client.ErrStale)
	if len(f.refused) != 1 || f.refused[0] != set[1].Sequencer() {
		t.Errorf("the observer got the refusals %v, want one of %v", f.refused, set[1].Sequencer())
	}
	for name, want := range map[string]int64{"a": 0, "b": 1} {
		if got := require.Must(f.etcd.Get(bounded(t), core.Of(f.client).Space.Refused(name)))(t).Count; got != want {
			t.Errorf("%s has %d records of a refusal, want %d", name, got, want)
		}
	}
}

// Each fence gets its own lock's token. The next holder of "a" has queued between the set's two claims, so the set's higher
// token would shut it out.
func TestEachFenceOfASetGetsItsOwnToken(t *testing.T) {
	t.Parallel()
	f := newInterrupted(t, require.Timeout)
	var next <-chan locktest.Result[*client.Lock]
	f.after["a"] = func() { next = startWaiter(t, f.etcd, f.other, "a", 2) }
	set := require.Must(f.client.AcquireAll(bounded(t), []string{"a", "b"}, client.Options{}))(t)
	require.NoError(t, set.Update(bounded(t), move("a", "b")))

	for _, l := range set {
		if got, want := fenceOf(t, f.etcd, l.Name()), keys.FenceValueOf(l.Token()); got != want {
			t.Errorf("the fence of %s is %q, want %q", l.Name(), got, want)
		}
	}
	mustUnlock(t, set)
	require.NoError(t, errOf(locktest.AwaitGrant(t, next).KV().Put(bounded(t), "k", nil)))
}

// An update depends on each of its locks, wherever that stands in the set.
func TestUpdateOfASetNeedsEveryLock(t *testing.T) {
	t.Parallel()
	for i, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newInterrupted(t, require.Timeout)
			names := []string{"a", "b", "c"}
			read := func(_ context.Context, txs kv.Txs) error { return errOf(txs.Of("a").Get("k")) }
			awaitLoss := func(ctx context.Context, _ kv.Txs) error {
				f.breakLock(t, name)
				<-ctx.Done()
				return ctx.Err()
			}

			// The claim goes just before a read, which the fence has to refuse.
			set := mustLockAll(t, f.client, names...)
			fencedRead := func(txn *pb.TxnRequest) bool { return len(txn.Failure) >= len(names) && !grpcfault.Writes(txn) }
			f.faults.Set(1, fencedRead, grpcfault.Before(func(grpcfault.Request) { f.breakLock(t, name) }))
			wantError(t, "a read", set.Update(bounded(t), read), client.ErrStale)
			set.UnlockAsync()

			// The lock is known to have ended, so the store is not asked.
			set = mustLockAll(t, f.client, names...)
			mustUnlock(t, set[i])
			if err := set.Update(bounded(t), read); !errors.Is(err, set[i].Err()) {
				t.Errorf("after a release: got %v, want the error of that lock", err)
			}
			set.UnlockAsync()

			// The loss cancels the function.
			set = mustLockAll(t, f.client, names...)
			wantError(t, "Update", set.Update(bounded(t), awaitLoss), client.ErrLost)
			set.UnlockAsync()

			held := mustLock(t, f.other, "a")
			updated := goCall(func() error {
				return f.client.UpdateAll(context.Background(), names, func(ctx context.Context, txs kv.Txs) error {
					if err := read(ctx, txs); err != nil { // this ends the run without the locks
						return err
					}
					return awaitLoss(ctx, txs)
				})
			})
			awaitQueue(t, f.etcd, "a", 2)
			mustUnlock(t, held)
			wantError(t, "UpdateAll", locktest.Await(t, updated, "UpdateAll"), client.ErrLost)
		})
	}
}

// In another session, a lock's release could overtake the update's commit.
func TestUpdateRefusesLocksOfSeveralSessions(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "payer")
	set := client.LockSet{mustLock(t, c, "a"), mustLock(t, newSession(t, c, time.Minute), "b")}
	if err := set.Update(bounded(t), move("a", "b")); err == nil || !strings.Contains(err.Error(), "not taken together") {
		t.Errorf("got %v, want a refusal", err)
	}
}

// The work has released one lock by itself. That does not hide the loss of another.
func TestLossOutranksARelease(t *testing.T) {
	t.Parallel()
	f := newInterrupted(t, require.Timeout)
	err := f.client.DoAll(bounded(t), []string{"a", "b"}, func(_ context.Context, set client.LockSet) error {
		f.breakLock(t, "b")
		return set[0].Unlock(bounded(t))
	})
	wantError(t, "DoAll", err, client.ErrLost)
}

// In an outage, the locks of a set share one request timeout for their releases.
func TestUnlockOfASetTakesOneTimeout(t *testing.T) {
	t.Parallel()
	const timeout, size = 2 * time.Second, 20
	f := newInterrupted(t, timeout)
	set := mustLockAll(t, f.client, manyNames(size)...)
	bound, cancel := set.Bind(t.Context())
	defer cancel()

	f.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Hang)
	began := time.Now()
	wantError(t, "Unlock", set.Unlock(bound), client.ErrUncertain)
	if took := time.Since(began); took < timeout || took > size/2*timeout {
		t.Errorf("it took %v, want about %v, although the release cancels its context", took, timeout)
	}
}

// The result of a failed call holds nothing, and must not run work as if it did.
func TestEmptySetRunsNothing(t *testing.T) {
	var set client.LockSet
	err := set.Do(t.Context(), func(context.Context, client.LockSet) error { return errors.New("the work ran") })
	wantError(t, "Do", err, client.ErrNotHeld)
	wantError(t, "Update", set.Update(t.Context(), move("a", "b")), client.ErrInvalidName)
	require.NoError(t, set.Unlock(t.Context()))
}
