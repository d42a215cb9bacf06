package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/follow"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const whyBroken = "it hangs"

// wantBroken checks that err matches want, and that it names the client "breaker" and the reason whyBroken.
func wantBroken(t *testing.T, what string, err, want error) {
	t.Helper()
	wantError(t, what, err, want)

	text := `breaker: "it hangs"`
	if testbed.Secured() {
		text = "user " + testbed.User + ` (breaker): "it hangs"`
	}
	broken, ok := errors.AsType[*fencing.BrokenError](err)
	if !ok || broken.By != "breaker" || broken.Reason != whyBroken || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want a BrokenError that names the breaker and the reason", what, err)
	}
}

func TestVictimsLearnWhoAndWhy(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, ctx := cluster.Client(t), bounded(t)
	breaker, victim := newClient(t, cluster, "breaker"), newClient(t, cluster, "victim")
	events := follow.FromNow(ctx, t, breaker, "do")

	err := victim.Do(ctx, "do", func(ctx context.Context, l *client.Lock) error {
		require.NoError(t, breaker.Break(context.WithoutCancel(ctx), client.Claim{Lock: "do", Token: l.Token()}, whyBroken))
		wantBroken(t, "Check", breaker.Check(t.Context(), l.Sequencer()), client.ErrStale)
		wantBroken(t, "a second Break", breaker.Break(t.Context(), client.Claim{Lock: "do", Token: l.Token()}, "again"), client.ErrNotHeld)
		return nil
	})
	wantBroken(t, "Do", err, client.ErrLost)

	for e, err := range events {
		require.NoError(t, err)
		if e.Kind == history.Acquired {
			continue
		}
		if e.Kind != history.Broken || e.By != "breaker" || e.Reason != whyBroken {
			t.Errorf("got the event %+v, want the break, with who and why", e)
		}
		break
	}

	held := mustLock(t, breaker, "wait")
	waiting := startWaiter(t, etcd, victim, "wait", 2)
	waiter := client.Claim{Lock: "wait", Token: fencing.Token(queueOf(t, etcd, "wait")[1].CreateRevision)}
	require.NoError(t, breaker.Break(ctx, waiter, whyBroken))
	mustUnlock(t, held)
	wantBroken(t, "Lock of a waiter", locktest.Await(t, waiting, "the waiter").Err, client.ErrLost)

	for mode, permits := range map[keys.Mode]int{keys.Exclusive: 0, keys.Permit: 2} {
		hold := remote.Request{Name: "hold", Mode: mode, Permits: permits, TTL: time.Minute}
		h := require.Must(remote.Acquire(ctx, core.Of(victim), hold))(t)
		req := breaks.Request{Name: "hold", Semaphore: permits > 0, Token: h.Token, By: "breaker", Reason: whyBroken}
		require.NoError(t, breaks.Break(ctx, core.Of(victim), req))
		wantBroken(t, "RenewHold", errOf(remote.Renew(ctx, core.Of(victim), h.ID, 0)), client.ErrNotHeld)
		wantBroken(t, "CheckHold", remote.Check(ctx, core.Of(victim), h.ID), client.ErrNotHeld)
		wantBroken(t, "ReleaseHold", remote.Release(ctx, core.Of(victim), h.ID), client.ErrNotHeld)
	}

	// On a slow machine, the holder may be canceled before it has read the record of the break, so try until it has.
	eventually(t, "the cause of a context names the break", func() bool {
		l := mustLock(t, victim, "cause")
		require.NoError(t, breaker.Break(t.Context(), client.Claim{Lock: "cause", Token: l.Token()}, whyBroken))
		locktest.Await(t, l.Done(), "Done of the victim")
		return errors.As(context.Cause(l.Context()), new(*fencing.BrokenError))
	})

	err = breaker.Break(t.Context(), client.Claim{Lock: "do", Token: 1}, "\x1b[2J")
	wantError(t, "Break with an escape sequence", err, client.ErrMalformed)
}

// The holder stops even if it cannot read the record of the break. Unlock reads the record later.
func TestVictimStopsWithoutTheRecord(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	var f grpcfault.Injector
	held := mustLock(t, dialThrough(t, &f, cluster), "orders")

	f.Set(1000, func(txn *pb.TxnRequest) bool { return strings.Contains(txn.String(), keys.BreakSegment) }, grpcfault.Hang)
	require.NoError(t, newClient(t, cluster, "breaker").Break(t.Context(), client.Claim{Lock: "orders", Token: held.Token()}, whyBroken))
	locktest.AwaitWithin(t, noticeTimeout, held.Done(), "Done of the victim")
	wantError(t, "Err", held.Err(), client.ErrLost)

	f.Clear()
	wantBroken(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
	wantBroken(t, "Err after Unlock", held.Err(), client.ErrLost)
}

// The breaker recognizes its own record, so a break succeeds whichever of its attempts was applied.
func TestBreakIsRetried(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	var f grpcfault.Injector
	breaker, victim := dialThrough(t, &f, cluster), newClient(t, cluster, "victim")

	for _, fault := range []grpcfault.Fault{grpcfault.Drop, grpcfault.LoseAnswer, grpcfault.Duplicate} {
		held := mustLock(t, victim, "orders")
		f.Set(1, claimDelete("orders"), fault)
		mustBreak(t, breaker, "orders", held.Token())
		wantError(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
	}
}
