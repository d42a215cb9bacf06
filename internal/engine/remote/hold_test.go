package remote_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A renewal gives up while its move to a new lease is in flight. The move may still be applied, and must
// then leave the hold intact. It must not be applied after a later renewal has promised another TTL.
func TestMoveLandsLate(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	h := connect(t, client.Config{Endpoints: etcd.Endpoints()})
	for name, c := range map[string]struct{ later, want time.Duration }{
		"no-renewal": {-1, time.Minute},
		"as-before":  {0, time.Hour},
		"same-ttl":   {time.Hour, time.Hour},
		"other-ttl":  {2 * time.Hour, 2 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			held, err := remote.Acquire(t.Context(), core.Of(h), remote.Request{Name: name, TTL: time.Hour})
			require.NoError(t, err)

			ctx, giveUp := context.WithCancel(t.Context())
			var f grpcfault.Injector
			move := f.Set(grpcfault.All, attaches, func(grpcfault.Request) error {
				giveUp()
				return context.Canceled
			})
			first := newFaultyClient(t, &f, cluster)
			if _, err := remote.Renew(ctx, core.Of(first), held.ID, time.Minute); !errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("the renewal that gave up: got %v, want ErrUncertain", err)
			}
			first.Close()

			if c.later >= 0 {
				_, err := remote.Renew(t.Context(), core.Of(h), held.ID, c.later)
				require.NoError(t, err)
			}
			grpcfault.Land(t, etcd, move.Taken()...)
			wantTTL(t, h, held.ID, c.want)
		})
	}
}

// A renewal is held up after it has checked its order. Meanwhile a later one is answered, and a third announces a move. The
// first must not take that announcement for its own.
func TestOvertakenRenewalDoesNotMove(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	other := core.Of(newClient(t, cluster, "other"))

	for name, c := range map[string]struct {
		early, later remote.RenewRequest
		want         error
	}{
		"numbered": {
			remote.RenewRequest{TTL: 30 * time.Second, Number: 1}, remote.RenewRequest{TTL: time.Minute, Number: 2}, remote.ErrSuperseded,
		},
		"unnumbered": {remote.RenewRequest{TTL: time.Hour, Relayed: true}, remote.RenewRequest{TTL: 2 * time.Hour}, remote.ErrUnnumbered},
	} {
		held := require.Must(remote.Acquire(bounded(t), other, remote.Request{Name: name, TTL: time.Minute}))(t)

		var slow, abandoned grpcfault.Injector
		third, giveUp := context.WithCancel(bounded(t))
		abandoned.Set(grpcfault.All, attaches, func(grpcfault.Request) error {
			giveUp()
			return context.Canceled
		})
		thirdClient := core.Of(newFaultyClient(t, &abandoned, cluster))
		slow.Set(1, grpcfault.Writes, grpcfault.Before(func(grpcfault.Request) {
			if _, err := remote.RenewInOrder(bounded(t), other, held.ID, c.later); err != nil {
				t.Errorf("%s: the later renewal: %v", name, err)
			}
			_, _ = remote.Renew(third, thirdClient, held.ID, 3*time.Hour)
		}))

		first := core.Of(newFaultyClient(t, &slow, cluster))
		first.Conn.SetHedging(false)
		_, err := remote.RenewInOrder(bounded(t), first, held.ID, c.early)
		giveUp()
		wantError(t, name, err, c.want)
		if got := require.Must(remote.Renew(bounded(t), other, held.ID, 0))(t).TTL; got != c.later.TTL {
			t.Errorf("%s: got a TTL of %v, want %v", name, got, c.later.TTL)
		}
	}
}

// Renewals with different TTLs at the same time all succeed, and none revokes the lease that
// another has moved the claim to.
func TestConcurrentRenewals(t *testing.T) {
	cfg := client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()}
	h := connect(t, cfg)
	held, err := remote.Acquire(t.Context(), core.Of(h), remote.Request{Name: "a", TTL: time.Minute})
	require.NoError(t, err)

	var renewals sync.WaitGroup
	for _, ttl := range []time.Duration{0, time.Hour, time.Hour, 2 * time.Hour} {
		renewals.Go(func() {
			for range 5 {
				got, err := remote.Renew(t.Context(), core.Of(h), held.ID, ttl)
				if err != nil || (ttl != 0 && got.TTL != ttl) {
					t.Errorf("renew for %v: got %v, error %v", ttl, got.TTL, err)
				}
			}
		})
	}
	renewals.Wait()

	require.NoError(t, h.Close())
	require.NoError(t, remote.Release(t.Context(), core.Of(connect(t, cfg)), held.ID))
}

// A move and a release revoke the lease that the claim has left, and with it the seal.
func TestHoldLeavesNoKeys(t *testing.T) {
	etcd := clustertest.Start(t, 1).Client(t)
	h := connect(t, client.Config{Endpoints: etcd.Endpoints()})
	held, err := remote.Acquire(t.Context(), core.Of(h), remote.Request{Name: "a", TTL: time.Hour})
	require.NoError(t, err)
	require.NoError(t, remote.Release(t.Context(), core.Of(h), held.ID))
	h.Close()

	left, err := etcd.Get(t.Context(), keys.DefaultNamespace, clientv3.WithPrefix())
	if err != nil || len(left.Kvs) != 0 {
		t.Errorf("got %v, error %v, want no keys", left, err)
	}
}

// Somebody forges a hold under a session's lease. Releasing the forged hold leaves the session
// intact, whether or not the session holds a lock.
func TestForgedHoldKeepsSession(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, err := client.New(client.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	session, err := c.NewSession(t.Context(), time.Minute)
	require.NoError(t, err)

	etcd, lease := c.Etcd(), clientv3.LeaseID(session.Lease())
	space, err := keys.NewSpace("")
	require.NoError(t, err)

	endForged := func(when string) {
		for _, renew := range []bool{false, true} {
			h := connect(t, client.Config{Endpoints: etcd.Endpoints()})
			value := keys.ClaimValue{Kind: keys.KindHold, Seal: keys.SealLocation("forged", false)}
			put, err := etcd.Put(t.Context(), space.Claim("forged", 1, 0), value.Encode(), clientv3.WithLease(lease))
			require.NoError(t, err)
			ref := remote.ID{Sequencer: fencing.Sequencer{Lock: "forged", Token: fencing.Token(put.Header.Revision)}}

			if renew {
				_, err := remote.Renew(t.Context(), core.Of(h), ref, time.Hour)
				require.NoError(t, err)
			}
			require.NoError(t, remote.Release(t.Context(), core.Of(h), ref))
			h.Close()
			if state, err := etcd.TimeToLive(t.Context(), lease); err != nil || state.TTL < 0 {
				t.Fatalf("%s, renewed %t: the session's lease is gone (error %v)", when, renew, err)
			}
		}
	}

	endForged("without a lock")

	_, err = session.Lock(t.Context(), "a")
	require.NoError(t, err)
	_, err = etcd.Put(t.Context(), space.Seal(keys.SealLocation("forged", false), session.Lease()), "", clientv3.WithLease(lease))
	require.NoError(t, err)
	endForged("with a lock and a forged seal")
}

// The limit of an unused semaphore is removed just before a claim is put. The claim does not
// end up in a semaphore without a limit.
func TestLimitIsRemovedBeforeTheClaim(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	space, err := keys.NewSpace("")
	require.NoError(t, err)

	var f grpcfault.Injector
	f.Set(grpcfault.All, attaches, grpcfault.Before(func(grpcfault.Request) {
		if _, err := etcd.Delete(t.Context(), space.Limit("a"), clientv3.WithPrefix()); err != nil {
			t.Error(err)
		}
	}))

	late := newFaultyClient(t, &f, cluster)
	_, err = remote.Acquire(t.Context(), core.Of(late), remote.Request{Name: "a", Mode: keys.Permit, Permits: 2, TTL: time.Minute})
	require.NoError(t, err)
	if limit, err := etcd.Get(t.Context(), space.Limit("a")); err != nil || len(limit.Kvs) != 1 {
		t.Errorf("got %v, error %v, want the limit of the semaphore that is held", limit, err)
	}
}

// The answer to one of the writes of Acquire is lost, and the link may stay down. The error
// says what is left.
func TestAcquireLosesAnAnswer(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	h := connect(t, client.Config{Endpoints: cluster.Endpoints()})
	const week = 7 * 24 * time.Hour
	for name, c := range map[string]struct {
		write     int32 // 1 puts the claim, and 2 moves it to its TTL
		session   string
		staysDown bool
		want      error
		left      time.Duration // the TTL of the hold that is left
	}{
		"put":           {write: 1, session: "hold-x", staysDown: true, want: fencing.ErrUncertain, left: time.Minute},
		"move":          {write: 2, staysDown: true, want: fencing.ErrUncertain, left: week},
		"move-released": {write: 2, want: fencing.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()

			var writes atomic.Int32
			var f grpcfault.Injector
			f.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
				if ctx.Err() != nil && c.staysDown {
					return context.Canceled
				}
				if !attaches(r.Txn) || ctx.Err() != nil {
					return r.Send()
				}
				if err := r.Send(); err != nil || writes.Add(1) != c.write {
					return err
				}
				if c.staysDown {
					f.Deny("LeaseRevoke")
				}
				giveUp()
				return context.Canceled
			})

			flaky := newFaultyClient(t, &f, cluster)
			req := remote.Request{Name: name, TTL: week}
			if c.session != "" {
				req.Session.ID, req.TTL = c.session, time.Minute
			}
			_, failure := remote.Acquire(ctx, core.Of(flaky), req)
			if !errors.Is(failure, c.want) {
				t.Fatalf("got %v, want %v", failure, c.want)
			}

			_, err := remote.Acquire(t.Context(), core.Of(h), remote.Request{Name: name, TTL: time.Minute})
			if c.left == 0 {
				require.NoError(t, err)
				return
			}
			var locked *client.LockedError
			if !errors.As(err, &locked) {
				t.Fatalf("another caller: got %v, want the lock to be taken", err)
			}

			ref := remote.ID{Sequencer: fencing.Sequencer{Lock: name, Token: locked.Holder.Token}}
			wantTTL(t, h, ref, c.left)
			if want := "fencelock release " + ref.String(); c.left == week && !strings.Contains(failure.Error(), want) {
				t.Errorf("got %q, want the advice %q", failure, want)
			}
		})
	}
}

// A hold waits in the same queue as sessions. If its request names its session, it keeps its
// place after a refusal, ahead of those that come later.
func TestHoldKeepsItsPlaceBehindASession(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := require.Must(newClient(t, cluster, "holder").Lock(bounded(t), "orders"))(t)

	request := remote.Request{Name: "orders", TTL: time.Minute, Wait: 50 * time.Millisecond}
	_, err := remote.Acquire(t.Context(), core.Of(newClient(t, cluster, "a")), request)
	wantLocked(t, "a request without a name", err, "holder", held.Token())
	if got := queueOf(t, etcd, "orders"); len(got) != 1 {
		t.Fatalf("queue %v, want the holder's claim alone", got)
	}

	request.Session.ID = "hold-job-7"
	_, err = remote.Acquire(t.Context(), core.Of(newClient(t, cluster, "a")), request)
	wantLocked(t, "a request with a name", err, "holder", held.Token())
	third := newClient(t, cluster, "later")
	later := startCall(func() (*client.Lock, error) { return third.Lock(t.Context(), "orders") })
	awaitQueue(t, etcd, "orders", 3)
	place := fencing.Token(queueOf(t, etcd, "orders")[1].CreateRevision)

	var f grpcfault.Injector // the request is repeated through another client
	other := newFaultyClient(t, &f, cluster)
	reads := f.Set(grpcfault.All, grpcfault.Any, grpcfault.Pass)
	request.Wait = require.Timeout
	repeated := startCall(func() (remote.Hold, error) { return remote.Acquire(t.Context(), core.Of(other), request) })
	require.Eventually(t, require.Timeout, time.Millisecond, "the request is repeated", func() bool { return len(reads.Taken()) >= 2 })
	if len(repeated) > 0 {
		t.Fatalf("the repeated request: got %+v, want it to wait", <-repeated)
	}

	require.NoError(t, held.Unlock(t.Context()))
	got := awaitResult(t, repeated)
	if got.Token != place || got.TTL != time.Minute {
		t.Errorf("got token %v and TTL %v, want %v, from the first request, and 1m", got.Token, got.TTL, place)
	}
	if len(later) > 0 {
		t.Fatalf("the later waiter: got %+v, want it to wait for the hold", <-later)
	}

	require.NoError(t, remote.Release(t.Context(), core.Of(other), got.ID))
	require.NoError(t, awaitResult(t, later).Unlock(t.Context()))
}

// The TTL of a hold counts from when it gets the lock, however much of its lease it has used up in the queue.
func TestHoldThatWaitedLastsItsWholeTTL(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")
	for name, req := range map[string]remote.Request{
		"minute": {TTL: time.Minute},
		"named":  {TTL: time.Minute, Session: remote.SessionRef{ID: "hold-x"}},
		"hour":   {TTL: time.Hour}, // it waits with a lease of a minute
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			timeLeft := func() time.Duration { // of the last claim, rounded up to a second
				claims := queueOf(t, etcd, name)
				state := require.Must(etcd.TimeToLive(bounded(t), clientv3.LeaseID(claims[len(claims)-1].Lease)))(t)
				return time.Duration(state.TTL+1) * time.Second
			}

			holder := require.Must(remote.Acquire(bounded(t), core.Of(c), remote.Request{Name: name, TTL: time.Hour}))(t)
			req.Name, req.Wait = name, time.Hour
			waiter := startCall(func() (remote.Hold, error) { return remote.Acquire(t.Context(), core.Of(c), req) })
			awaitQueue(t, etcd, name, 2)
			require.Eventually(t, time.Minute, 50*time.Millisecond, "the waiter has used up 3 s of its lease", func() bool {
				return timeLeft() <= time.Minute-3*time.Second
			})

			released := time.Now()
			require.NoError(t, remote.Release(bounded(t), core.Of(c), holder.ID))
			held := awaitResult(t, waiter)
			left := timeLeft()
			if least := req.TTL - time.Since(released); held.TTL != req.TTL || left < least {
				t.Errorf("got a TTL of %v with at most %v left, want %v with at least %v left", held.TTL, left, req.TTL, least)
			}
		})
	}
}

// Two attempts find no claim, and each opens a session. Both get the claim of the first, and the second one's
// transaction cannot put another, however late it is repeated.
func TestAttemptsOfAHoldRace(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, direct := cluster.Client(t), newClient(t, cluster, "direct")
	req := remote.Request{Name: "a", TTL: time.Minute, Session: remote.SessionRef{ID: "hold-x"}}

	var faults grpcfault.Injector
	faults.Deny("LeaseRevoke") // the spare lease stays
	first := make(chan result[remote.Hold], 1)
	puts := faults.Set(grpcfault.All, attaches, grpcfault.Before(func(grpcfault.Request) {
		first <- <-startCall(func() (remote.Hold, error) { return remote.Acquire(t.Context(), core.Of(direct), req) })
	}))

	got := require.Must(remote.Acquire(bounded(t), core.Of(newFaultyClient(t, &faults, cluster)), req))(t)
	if want := awaitResult(t, first); got != want {
		t.Errorf("got %v, want %v like the first attempt", got, want)
	}

	require.NoError(t, remote.Cancel(bounded(t), core.Of(direct), req))
	grpcfault.Land(t, etcd, puts.Taken()...)
	if claims := queueOf(t, etcd, "a"); len(claims) != 0 {
		t.Errorf("got claims %v, want none", claims)
	}
}

// Acquiring a hold costs one lease and one write. A repeated request or a refused try costs neither.
func TestCostOfAHold(t *testing.T) {
	t.Parallel()
	var faults grpcfault.Injector
	c := core.Of(newFaultyClient(t, &faults, startMember(t)))
	writes := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Pass)
	req := remote.Request{Name: "a", TTL: time.Minute, Wait: require.Timeout, Session: remote.SessionRef{ID: "hold-x"}}
	held := require.Must(remote.Acquire(bounded(t), c, req))(t)

	faults.Deny("LeaseGrant")
	if again := require.Must(remote.Acquire(bounded(t), c, req))(t); again != held {
		t.Errorf("the repeated request got %v, want %v", again, held)
	}

	for _, other := range []string{"", "hold-y"} {
		req.Session.ID, req.Wait = other, 0
		wantError(t, "another caller's try", require.ErrOf(remote.Acquire(bounded(t), c, req)), client.ErrLocked)
	}

	require.NoError(t, remote.Release(bounded(t), c, held.ID))
	if got := len(writes.Taken()); got != 2 {
		t.Errorf("all that took %d writes, want 2", got)
	}
}

// A session would be lost in this outage. A waiting hold has no deadline, and keeps its place.
func TestWaitingHoldOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")
	holder, err := remote.Acquire(t.Context(), core.Of(c), remote.Request{Name: "orders", TTL: time.Hour})
	require.NoError(t, err)

	const ttl = 5 * time.Second
	waiter := startCall(func() (remote.Hold, error) {
		return remote.Acquire(t.Context(), core.Of(c), remote.Request{Name: "orders", TTL: ttl, Wait: math.MaxInt64})
	})
	awaitQueue(t, etcd, "orders", 2)

	outlast := func(d time.Duration) {
		select {
		case got := <-waiter:
			t.Fatalf("the waiter has returned %v, want it to wait", got.err)
		case <-time.After(d):
		}
	}

	cluster.Stop(0)
	outlast(ttl)
	cluster.Restart(0)
	outlast(2 * ttl)

	require.NoError(t, remote.Release(t.Context(), core.Of(c), holder.ID))
	awaitResult(t, waiter)
}

func TestHoldRequestsThatAreRefused(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")
	named := remote.SessionRef{ID: "hold-x"}
	for what, req := range map[string]remote.Request{
		"a number":           {Name: "a", TTL: time.Minute, Session: named, Number: 1},
		"an empty name":      {Name: "a", TTL: time.Minute, Session: remote.SessionRef{ID: remote.HoldPrefix}},
		"a name and an hour": {Name: "a", TTL: time.Hour, Session: named},
		"no TTL":             {Name: "a"},
		"an unknown mode":    {Name: "a", TTL: time.Minute, Mode: "Shared"},
		"a limit on a lock":  {Name: "a", TTL: time.Minute, Permits: 2},
		"a negative wait":    {Name: "a", TTL: time.Minute, Wait: -1},
	} {
		if got, err := remote.Acquire(t.Context(), core.Of(c), req); err == nil {
			t.Errorf("%s: got %v, want an error", what, got)
		}
	}

	// An exclusive waiter behind a shared holder cannot pass for a shared one.
	_, err := remote.Acquire(t.Context(), core.Of(c), remote.Request{Name: "b", Mode: keys.Shared, TTL: time.Minute})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	_, err = remote.Acquire(ctx, core.Of(c), remote.Request{Name: "b", TTL: time.Minute, Wait: time.Hour, Session: named})
	wantError(t, "a wait that its context ends", err, context.DeadlineExceeded)

	waiter := fencing.Sequencer{Lock: "b", Token: fencing.Token(queueOf(t, c.Etcd(), "b")[1].CreateRevision)}
	_, err = remote.Renew(t.Context(), core.Of(c), remote.ID{Sequencer: waiter, Mode: keys.Shared}, time.Hour)
	wantError(t, "renew it as a shared hold", err, client.ErrNotHeld)
}

// A release fills the store, so it is applied although it is refused. The refusal of its retry must not be the result.
func TestReleaseFillsTheStoreThenARefusal(t *testing.T) {
	var faults grpcfault.Injector
	c := core.Of(newFaultyClient(t, &faults, startMember(t)))
	held := require.Must(remote.Acquire(bounded(t), c, remote.Request{Name: "a", TTL: time.Minute}))(t)
	c.Conn.SetHedging(false)

	faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
	faults.Set(1, grpcfault.Writes, func(r grpcfault.Request) error {
		_ = r.Send()
		return rpctypes.ErrGRPCNoSpace
	})
	wantError(t, "Release", remote.Release(bounded(t), c, held.ID), fencing.ErrUncertain)
}

// This member raises every TTL to 3 s. But a renewal, or its duplicate, could reach one that does not.
func TestHoldIsPromisedWhatAnyMemberGrants(t *testing.T) {
	t.Parallel()
	c := newClient(t, clustertest.StartConfig(t, clustertest.Config{Members: 1, Election: 2 * time.Second}), "holder")

	short, err := remote.Acquire(bounded(t), core.Of(c), remote.Request{Name: "short", TTL: time.Second})
	if err != nil || short.TTL != 2*time.Second {
		t.Errorf("acquire for 1s: got %v, %v; want 2s", short.TTL, err)
	}

	for asked, want := range map[time.Duration]time.Duration{
		time.Second:             2 * time.Second,
		2 * time.Second:         2 * time.Second,
		9500 * time.Millisecond: 10 * time.Second,
		0:                       time.Minute,
	} {
		held, err := remote.Acquire(bounded(t), core.Of(c), remote.Request{Name: asked.String(), TTL: time.Minute})
		require.NoError(t, err)

		renewed, err := remote.Renew(bounded(t), core.Of(c), held.ID, asked)
		if err != nil || renewed.TTL != want {
			t.Errorf("renew for %v: got %v, %v; want %v", asked, renewed.TTL, err, want)
		}
	}
}
