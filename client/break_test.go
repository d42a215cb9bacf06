package client_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func mustBreak(t testing.TB, c *client.Client, name string, token fencing.Token) {
	t.Helper()
	if err := c.Break(context.Background(), client.Claim{Lock: name, Token: token}, ""); err != nil {
		t.Fatalf("break %q, token %v: %v", name, token, err)
	}
}

func put(l *client.Lock) error {
	_, err := l.KV().Put(context.Background(), "k", []byte(l.Token().String()))
	return err
}

// The fence refuses the victim of a break before another client can hold the lock, and
// the victim soon notices. The next client gets the lock and works.
func TestBreakFencesItsVictim(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	breaker := newClient(t, cluster, "breaker")
	held := mustLock(t, newClient(t, cluster, "victim"), "orders")
	delegated, err := breaker.KV(held.Sequencer())
	require.NoError(t, err)
	require.NoError(t, put(held))

	began := time.Now()
	mustBreak(t, breaker, "orders", held.Token())
	if got, want := fenceOf(t, etcd, "orders"), keys.Closed(held.Token()); got != want {
		t.Errorf("fence %s, want %s", got, want)
	}
	_, err = delegated.Put(t.Context(), "k", nil)
	wantStale(t, "a put with the victim's sequencer", err, held.Token())
	if err := put(held); !errors.Is(err, client.ErrStale) && !errors.Is(err, client.ErrLost) {
		t.Errorf("a put of the victim: got %v, want ErrStale, or ErrLost if it knows", err)
	}

	locktest.Await(t, held.Done(), "Done of the victim")
	if took := time.Since(began); took > noticeTimeout {
		t.Errorf("the victim learned of it after %v, want about a second", took)
	}
	wantError(t, "Err of the victim", held.Err(), client.ErrLost)
	wantError(t, "Unlock of the victim", held.Unlock(t.Context()), client.ErrLost)

	next := mustLock(t, breaker, "orders")
	if err := put(next); err != nil {
		t.Errorf("a put of the next holder: %v", err)
	}
	mustUnlock(t, next)
}

// A break with a token that no claim has changes nothing.
func TestBreakOfAWrongToken(t *testing.T) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	breaker := newClient(t, cluster, "breaker")

	past := mustLock(t, breaker, "orders")
	mustUnlock(t, past)
	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	require.NoError(t, put(held))
	other := mustLock(t, newClient(t, cluster, "other"), "other")

	before := revision(t, etcd)
	for _, token := range []fencing.Token{0, -1, 1, past.Token(), held.Token() - 1, held.Token() + 1, other.Token(), 1<<63 - 1} {
		err := breaker.Break(t.Context(), client.Claim{Lock: "orders", Token: token}, "")
		wantError(t, "Break of "+token.String(), err, client.ErrNotHeld)
	}
	wantError(t, "Break of a bad name", breaker.Break(t.Context(), client.Claim{Lock: "a//b", Token: 1}, ""), client.ErrInvalidName)
	wantError(t, "Break of a free lock", breaker.Break(t.Context(), client.Claim{Lock: "free", Token: held.Token()}, ""), client.ErrNotHeld)

	if got := revision(t, etcd); got != before {
		t.Errorf("they made %d commits, want none", got-before)
	}
	if err := put(held); err != nil {
		t.Errorf("a put of the holder: %v", err)
	}
}

// Another etcd client has overwritten its claim. The claim's token is still its create revision.
func TestBreakOfAForeignClaim(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	breaker := newClient(t, cluster, "breaker")

	key := queuePrefix("orders") + "foreign"
	lease := newLease(t, etcd)
	for range 2 {
		if _, err := etcd.Put(t.Context(), key, "", clientv3.WithLease(lease)); err != nil {
			t.Fatal(err)
		}
	}

	claim := queueOf(t, etcd, "orders")[0]
	err := breaker.Break(t.Context(), client.Claim{Lock: "orders", Token: fencing.Token(claim.ModRevision)}, "")
	wantError(t, "Break with the revision of the second put", err, client.ErrNotHeld)
	awaitQueue(t, etcd, "orders", 1)

	mustBreak(t, breaker, "orders", fencing.Token(claim.CreateRevision))
	awaitQueue(t, etcd, "orders", 0)
	mustUnlock(t, mustLock(t, breaker, "orders"))
}

// If two breaks race, exactly one succeeds. If a break races with an unlock, the lock ends up free and the next holder can write.
func TestBreakRaces(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	breakers := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}
	holder := newClient(t, cluster, "holder")

	for range 20 {
		held := mustLock(t, holder, "orders")
		var breaking sync.WaitGroup
		errs := make([]error, 2)
		for i, c := range breakers {
			breaking.Go(func() { errs[i] = c.Break(context.Background(), client.Claim{Lock: "orders", Token: held.Token()}, "") })
		}
		breaking.Wait()
		if (errs[0] == nil) == (errs[1] == nil) || !errors.Is(errors.Join(errs...), client.ErrNotHeld) {
			t.Errorf("two breaks: %v and %v, want one nil and one ErrNotHeld", errs[0], errs[1])
		}
		wantError(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)

		held = mustLock(t, holder, "orders")
		var broken, unlocked error
		breaking.Go(func() {
			broken = breakers[0].Break(context.Background(), client.Claim{Lock: "orders", Token: held.Token()}, "")
		})
		unlocked = held.Unlock(t.Context())
		breaking.Wait()
		if (broken == nil) == (unlocked == nil) {
			t.Errorf("break: %v, unlock: %v, want one of them to find the claim gone", broken, unlocked)
		}

		next := mustLock(t, holder, "orders")
		if err := put(next); err != nil {
			t.Errorf("a put of the next holder: %v", err)
		}
		mustUnlock(t, next)
	}
	awaitQueue(t, etcd, "orders", 0)
}

// A waiter becomes the holder while its claim is being broken. The break closes the fence, as it does for any holder.
func TestBreakOfAWaiterThatIsGrantedMeanwhile(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	breaker := dialThrough(t, &f, cluster)

	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	waiting := startWaiter(t, etcd, newClient(t, cluster, "victim"), "orders", 2)
	token := fencing.Token(queueOf(t, etcd, "orders")[1].CreateRevision)

	var victim *client.Lock
	f.Set(1, claimDelete("orders"), grpcfault.Before(func(grpcfault.Request) {
		mustUnlock(t, held)
		victim = locktest.AwaitGrant(t, waiting)
	}))
	mustBreak(t, breaker, "orders", token)

	if got, want := fenceOf(t, etcd, "orders"), keys.Closed(token); got != want {
		t.Errorf("fence %q, want %s: it held when it was broken", got, want)
	}
	if err := put(victim); !errors.Is(err, client.ErrStale) && !errors.Is(err, client.ErrLost) {
		t.Errorf("a put of the victim: got %v, want a refusal", err)
	}
}

// A waiter leaves while it is being broken, and its session waits again, with a claim at
// the same key. The new claim has another token, and is kept.
func TestBreakOfAClaimWhoseKeyCameBack(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	breaker := dialThrough(t, &f, cluster)
	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	victim := newClient(t, cluster, "victim")

	ctx, cancel := context.WithCancel(t.Context())
	leaving := goLock(ctx, victim, "orders")
	awaitQueue(t, etcd, "orders", 2)
	old := queueOf(t, etcd, "orders")[1]

	var waiting <-chan locktest.Result[*client.Lock]
	f.Set(1, claimDelete("orders"), grpcfault.Before(func(grpcfault.Request) {
		cancel()
		wantError(t, "Lock", locktest.Await(t, leaving, "the waiter that leaves").Err, context.Canceled)
		require.NoError(t, core.Of(victim).PendingWrites.Wait(bounded(t), "orders")) // the key is free once its deletion is answered
		waiting = startWaiter(t, etcd, victim, "orders", 2)
		if again := queueOf(t, etcd, "orders")[1]; string(again.Key) != string(old.Key) {
			t.Errorf("the second claim is at %s, want %s again", again.Key, old.Key)
		}
	}))
	err := breaker.Break(t.Context(), client.Claim{Lock: "orders", Token: fencing.Token(old.CreateRevision)}, "")
	wantError(t, "Break", err, client.ErrNotHeld)

	mustUnlock(t, held)
	mustUnlock(t, locktest.AwaitGrant(t, waiting))
}

// The fence changes between the breaker's read and its transaction: either the holder writes, or the fence
// rises above the holder's token. The break never lowers the fence.
func TestBreakWhileTheFenceMoves(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	for _, higher := range []bool{false, true} {
		var f grpcfault.Injector
		breaker := dialThrough(t, &f, cluster)
		held := mustLock(t, newClient(t, cluster, "holder"), "orders")

		want := keys.Closed(held.Token())
		f.Set(1, claimDelete("orders"), grpcfault.Before(func(grpcfault.Request) {
			var err error
			if higher {
				want = keys.FenceValueOf(1 << 60)
				_, err = etcd.Put(context.Background(), "fencelock/fence/orders", string(want))
			} else {
				err = put(held)
			}
			if err != nil {
				t.Error(err)
			}
		}))
		mustBreak(t, breaker, "orders", held.Token())

		if got := fenceOf(t, etcd, "orders"); got != want {
			t.Errorf("fence %s, want %s", got, want)
		}
	}
}

// The holder writes every time that the breaker is between its read and its transaction.
func TestBreakOfAHolderThatKeepsWriting(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	var f grpcfault.Injector
	breaker := dialThrough(t, &f, cluster)
	held := mustLock(t, newClient(t, cluster, "holder"), "orders")

	const writes = 50 // then the holder stops, so that the test ends even if the break keeps starting over
	attempts := f.Set(writes, claimDelete("orders"), func(r grpcfault.Request) error {
		if err := put(held); err != nil {
			t.Errorf("a put before attempt %d: %v", r.N, err)
		}
		return r.Send()
	})
	mustBreak(t, breaker, "orders", held.Token())

	if got := len(attempts.Taken()); got != 1 {
		t.Errorf("the break took %d attempts, want 1", got)
	}
	if got, want := fenceOf(t, cluster.Client(t), "orders"), keys.Closed(held.Token()); got != want {
		t.Errorf("fence %s, want %s", got, want)
	}
}

// If no answer comes, the outcome is unknown. A break that is applied late does no harm.
func TestBreakWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	breaker := dialThrough(t, &f, cluster)
	held := mustLock(t, newClient(t, cluster, "victim"), "orders")

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	late := f.Set(1, claimDelete("orders"), func(r grpcfault.Request) error {
		giveUp()
		return grpcfault.Drop(r)
	})
	wantError(t, "Break", breaker.Break(ctx, client.Claim{Lock: "orders", Token: held.Token()}, ""), client.ErrUncertain)
	request := awaitIntercept(t, late)

	mustUnlock(t, held)
	next := mustLock(t, breaker, "orders")
	require.NoError(t, put(next))

	if grpcfault.Land(t, etcd, request) {
		t.Error("the late break was applied to a newer claim")
	}
	if err := put(next); err != nil {
		t.Errorf("a put of the next holder: %v", err)
	}

	if err := breaker.Close(); err != nil {
		t.Error(err)
	}
	wantError(t, "Break after Close", breaker.Break(t.Context(), client.Claim{Lock: "orders", Token: next.Token()}, ""), client.ErrClosed)
}

// In a full store, a break cannot write the fence. The holder is refused anyway, even after room has been made.
// A waiter's claim can be broken in a full store, too.
func TestBreakInAFullStore(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 1)
	breaker := newClient(t, cluster, "breaker")
	held := mustLock(t, newClient(t, cluster, "victim"), "orders")
	delegated, err := breaker.KV(held.Sequencer())
	require.NoError(t, err)
	_, err = delegated.Put(t.Context(), "k", nil)
	require.NoError(t, err)
	waiter, err := cluster.Client(t).Put(t.Context(), "fencelock/lock/orders/@/1-0", "")
	require.NoError(t, err)

	cluster.SetFull(t, true)
	mustBreak(t, breaker, "orders", fencing.Token(waiter.Header.Revision))
	mustBreak(t, breaker, "orders", held.Token())
	awaitQueue(t, cluster.Client(t), "orders", 0)
	cluster.SetFull(t, false)

	_, err = delegated.Put(t.Context(), "k", nil)
	if !errors.Is(err, client.ErrStale) && !errors.Is(err, client.ErrNotHeld) {
		t.Errorf("a put with the victim's sequencer: got %v, want it refused", err)
	}
	if put(held) == nil {
		t.Error("a put of the victim has succeeded, want it refused")
	}
	locktest.Await(t, held.Done(), "Done of the victim")
}

// A break gets no answer and may still be applied, so the refusal of a later request must not be its result.
func TestBreakWithoutAnAnswerThenARefusal(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	held := mustLock(t, dial(t, f.endpoints), "orders")

	for name, first := range map[string]error{"denied": rpctypes.ErrGRPCPermissionDenied, "full, then denied": rpctypes.ErrGRPCNoSpace} {
		f.faults.Set(1, claimDelete("orders"), func(r grpcfault.Request) error {
			f.faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
			f.faults.Set(1, claimDelete("orders"), grpcfault.Refuse(first))
			return grpcfault.Drop(r)
		})
		wantError(t, name, f.client.Break(bounded(t), held.Claim(), ""), client.ErrUncertain)
		f.faults.Clear()
	}
}
