package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// acquirers are the two ways to get a lock.
var acquirers = map[string]func(*faulty, context.Context, string) (*client.Lock, error){
	"Lock":    func(f *faulty, ctx context.Context, name string) (*client.Lock, error) { return f.Lock(ctx, name) },
	"TryLock": func(f *faulty, ctx context.Context, name string) (*client.Lock, error) { return f.TryLock(ctx, name) },
}

// The claims were put, but the answer was lost. They hold.
func TestEveryEnqueueWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newFaulty(t, require.Timeout)
		f.faults.Set(1, putsUnder(k.under), grpcfault.LoseAnswer)
		h := k.get(t, f.Session)
		wantHeldAlone(t, f, k, h)
		mustUnlock(t, h)
		awaitClaims(t, f.etcd, k.under, 0)
	})
}

// The enqueue was sent again, and then the first request arrives, too. It does nothing.
func TestEveryEnqueueThatLandsLate(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newHedging(t, require.Timeout)
		mustUnlock(t, k.get(t, f.Session)) // now the semaphore has its limit

		late := f.faults.Set(1, putsUnder(k.under), grpcfault.Hang)
		h := k.get(t, f.Session)
		request := awaitIntercept(t, late)
		if grpcfault.Land(t, f.etcd, request) {
			t.Error("the late enqueue was carried out")
		}
		wantHeldAlone(t, f, k, h)

		mustUnlock(t, h)
		awaitClaims(t, f.etcd, k.under, 0)
		if grpcfault.Land(t, f.etcd, request) { // like a member that was cut off
			t.Error("the late enqueue was carried out")
		}

		h = k.get(t, f.Session)
		wantHeldAlone(t, f, k, h)
		mustUnlock(t, h)
	})
}

// The enqueue is applied after its caller has left.
func TestEveryCanceledEnqueueThatLandsLate(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		f := newFaulty(t, require.Timeout)
		mustUnlock(t, k.get(t, f.Session))

		left := make(chan struct{})
		slow, delivered := notifying(grpcfault.Before(func(grpcfault.Request) { <-left }))
		late := f.faults.Set(1, putsUnder(k.under), slow)
		ctx, cancel := context.WithCancel(t.Context())
		acquiring := k.goGet(ctx, f.Session)
		request := awaitIntercept(t, late)
		cancel()
		wantError(t, "acquire", locktest.Await(t, acquiring, "the canceled call").Err, context.Canceled)

		close(left)
		locktest.Await(t, delivered, "the end of the enqueue")
		grpcfault.Land(t, f.etcd, request)
		awaitClaims(t, f.etcd, k.under, 0)
		mustUnlock(t, k.get(t, f.Session))
	})
}

// No enqueue is ever answered. The caller times out without mistaking its own claim for a holder, and the
// claim is eventually removed.
func TestEveryEnqueueWithoutAnyAnswer(t *testing.T) {
	eachKind(t, func(t *testing.T, k kind) {
		t.Parallel()
		f := newFaulty(t, 2*time.Second)
		mustUnlock(t, k.get(t, f.Session))

		f.faults.Set(grpcfault.All, putsUnder(k.under), grpcfault.LoseAnswer)
		_, err := k.acquire(within(t, time.Second), f.Session)
		wantError(t, "acquire", err, client.ErrUnavailable, context.DeadlineExceeded)
		wantOtherError(t, "acquire", err, client.ErrLocked)

		f.faults.Clear()
		awaitClaims(t, f.etcd, k.under, 0)
		mustUnlock(t, k.get(t, f.Session))
	})
}

// An enqueue is delayed and sent again. There is one claim. When the first request
// arrives after all, it does nothing, neither while the lock is held nor later.
func TestEnqueueThatLandsLateDoesNothing(t *testing.T) {
	t.Parallel()
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newHedging(t, require.Timeout)
			late := f.faults.Set(1, claimPut("orders"), grpcfault.Hang)
			l, err := acquire(f, t.Context(), "orders")
			if err != nil {
				t.Fatalf("got %v, want the lock by a second request", err)
			}

			request := awaitIntercept(t, late)
			if grpcfault.Land(t, f.etcd, request) {
				t.Error("the late request was carried out, too")
			}
			f.awaitOnlyClaim(t, l)

			mustUnlock(t, l)
			if grpcfault.Land(t, f.etcd, request) {
				t.Error("the late request was carried out after the unlock")
			}
			awaitQueue(t, f.etcd, "orders", 0)
		})
	}
}

// The claim was put, but the answer was lost. The claim belongs to the session, and
// holds.
func TestEnqueueWithoutAnAnswerHolds(t *testing.T) {
	t.Parallel()
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, require.Timeout)
			lost := f.faults.Set(1, claimPut("orders"), grpcfault.LoseAnswer)
			l, err := acquire(f, t.Context(), "orders")
			require.NoError(t, err)

			want := firstKey(awaitIntercept(t, lost), queuePrefix("orders"), keyOfPut)
			if got := string(claimOf(t, f.etcd, l).Key); got != want {
				t.Errorf("the claim is at %s, want %s, which was put", got, want)
			}
			f.awaitOnlyClaim(t, l)
			mustUnlock(t, l)
		})
	}
}

// If there is already a claim at the key that the session wants to use, the session does
// not adopt it, because its past is unknown.
func TestExistingClaimIsNotAdopted(t *testing.T) {
	t.Parallel()
	for how, mode := range map[string]string{"in a step": "exclusive", "in a transaction": "shared"} {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, require.Timeout)
			mustUnlock(t, mustLock(t, f, "orders"))
			key := f.key("orders", 0)
			if _, err := f.etcd.Put(t.Context(), key, "", clientv3.WithLease(clientv3.LeaseID(f.Lease()))); err != nil {
				t.Fatal(err)
			}

			waiting := kinds()[mode].goGet(t.Context(), f.Session)
			var queue []*mvccpb.KeyValue
			eventually(t, "it has put its claim", func() bool {
				queue = queueOf(t, f.etcd, "orders")
				return len(queue) != 1 || queue[0].Version > 1
			})
			if len(queue) != 2 {
				t.Fatalf("got the queue %v, want a new claim behind %s", keysOf(queue), key)
			}

			if _, err := f.etcd.Delete(t.Context(), key); err != nil {
				t.Fatal(err)
			}
			mustUnlock(t, locktest.AwaitGrant(t, waiting))
		})
	}
}

// There is no answer at all. The caller gets an error, and nothing is left in the end.
func TestEnqueuesWithoutAnyAnswerLeaveNothing(t *testing.T) {
	t.Parallel()
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 2*time.Second)
			f.faults.Set(grpcfault.All, claimPut("orders"), grpcfault.LoseAnswer)
			_, err := acquire(f, within(t, 3*time.Second), "orders") // a try gives up before that
			wantError(t, how, err, client.ErrUnavailable)
			wantOtherError(t, how, err, client.ErrLocked)

			f.faults.Clear()
			awaitQueue(t, f.etcd, "orders", 0)
			mustUnlock(t, mustLock(t, f, "orders"))
		})
	}
}

// The request is applied after its caller has left.
func TestEnqueueOfACanceledLockThatLandsLateIsRemoved(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)

	left := make(chan struct{})
	slow, delivered := notifying(grpcfault.Before(func(grpcfault.Request) { <-left }))
	late := f.faults.Set(1, claimPut("orders"), slow)
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLock(ctx, f, "orders")
	request := awaitIntercept(t, late)
	cancel()
	wantError(t, "Lock", locktest.Await(t, waiting, "the canceled Lock").Err, context.Canceled)

	close(left)
	locktest.Await(t, delivered, "the end of the enqueue")
	grpcfault.Land(t, f.etcd, request)
	awaitQueue(t, f.etcd, "orders", 0)
	mustUnlock(t, mustLock(t, f, "orders"))
}

// A real connection holds requests back and delivers them after their callers have left.
func TestRequestsHeldByTheNetworkLeaveNothing(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	proxy := netfault.New(t, cluster.Endpoint(0))
	c := hedging(newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}, RequestTimeout: 2 * time.Second, TTL: time.Minute}))

	for _, fault := range []struct {
		name  string
		begin func()
	}{
		{"requests", proxy.StallRequests},
		{"replies", proxy.StallReplies},
		{"both", proxy.Stall},
	} {
		t.Run(fault.name, func(t *testing.T) {
			mustUnlock(t, mustLock(t, c, "orders"))

			fault.begin()
			_, err := c.Lock(within(t, time.Second), "orders")
			wantError(t, "Lock", err, client.ErrUnavailable)
			_, err = c.TryLock(t.Context(), "orders")
			wantError(t, "TryLock", err, client.ErrUnavailable)
			if err != nil && !strings.Contains(err.Error(), proxy.Addr()) {
				t.Errorf("got %q, want it to name the endpoint %s", err, proxy.Addr())
			}

			proxy.Pass()
			awaitQueue(t, etcd, "orders", 0)
			l, err := c.TryLock(t.Context(), "orders")
			if err != nil {
				t.Fatalf("TryLock after all: got %v, want the lock", err)
			}
			mustUnlock(t, l)
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// etcd applies the write that takes the store over its quota, and then reports that the
// store is full. The claim exists, and the session knows it.
func TestClaimThatFilledTheStoreHolds(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	f.faults.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
		_ = r.Send()
		return rpctypes.ErrGRPCNoSpace
	})

	l := mustLock(t, f, "orders")
	f.awaitOnlyClaim(t, l)
	mustUnlock(t, l)
	awaitQueue(t, f.etcd, "orders", 0)
}

// The first request that puts a claim is delayed. Its duplicate is refused, and so is the next request.
// If the delayed request is applied after that, its claim must not leak.
func TestLateClaimAfterARefusal(t *testing.T) {
	t.Parallel()
	f := newHedging(t, require.Timeout)
	mustUnlock(t, mustLock(t, f, "warm"))

	refuse := grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied)
	next := f.faults.Set(1, grpcfault.Any, refuse)
	f.faults.Set(1, claimPut("orders"), refuse)
	late := f.faults.Set(1, claimPut("orders"), grpcfault.Hang)

	got := goLock(t.Context(), f, "orders")
	awaitIntercept(t, next)
	grpcfault.Land(t, f.etcd, awaitIntercept(t, late))
	if r := locktest.Await(t, got, "Lock"); r.Err == nil {
		mustUnlock(t, r.Handle)
	}
	awaitQueue(t, f.etcd, "orders", 0)
}

// However a request ends, it returns all that it took from its session, which can then retire.
func TestEveryAcquisitionReturnsWhatItTook(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	mustLock(t, dial(t, f.endpoints), "taken")
	refuse := func(s *client.Session, match grpcfault.Match) {
		f.faults.Set(1, match, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
		wantError(t, "Lock", errOf(s.Lock(bounded(t), "a")), rpctypes.ErrPermissionDenied)
	}

	for name, use := range map[string]func(*client.Session){
		"a released set": func(s *client.Session) {
			mustUnlock(t, require.Must(s.AcquireAll(bounded(t), []string{"a", "b"}, client.Options{}))(t))
		},
		"a second unlock": func(s *client.Session) {
			l := mustLock(t, s, "a")
			l.UnlockAsync()
			wantError(t, "Unlock", l.Unlock(bounded(t)), client.ErrNotHeld)
		},
		"two updates": func(s *client.Session) {
			put := func(_ context.Context, tx kv.Tx) error { return tx.Put("k", nil) }
			require.NoError(t, s.Update(bounded(t), "row", put))
			require.NoError(t, s.Update(bounded(t), "row", put))
		},
		"a refused seal":  func(s *client.Session) { refuse(s, grpcfault.Writes) },
		"a refused claim": func(s *client.Session) { refuse(s, claimPut("a")) },
		"a refused try": func(s *client.Session) {
			wantError(t, "TryLock", errOf(s.TryLock(bounded(t), "taken")), client.ErrLocked)
		},
		"a cancellation during the put": func(s *client.Session) {
			ctx, cancel := context.WithCancel(bounded(t))
			defer cancel()
			f.faults.Set(1, claimPut("taken"), grpcfault.Before(func(grpcfault.Request) { cancel() }))
			wantError(t, "Lock", errOf(s.Lock(ctx, "taken")), context.Canceled)
		},
		"a timeout in the local queue": func(s *client.Session) {
			l := mustLock(t, s, "a")
			wantError(t, "Lock", errOf(s.Lock(within(t, 50*time.Millisecond), "a")), context.DeadlineExceeded)
			mustUnlock(t, l)
		},
		"a break": func(s *client.Session) {
			l := mustLock(t, s, "a")
			require.NoError(t, f.client.Break(bounded(t), l.Claim(), ""))
			locktest.Await(t, l.Done(), "the end of the broken lock")
		},
		"overdue work": func(s *client.Session) {
			l := require.Must(s.Acquire(bounded(t), "a", client.Options{MaxDuration: time.Second}))(t)
			locktest.Await(t, l.Done(), "the end of the overdue lock")
		},
	} {
		s := newSession(t, f.client, time.Minute)
		use(s)
		for ctx := bounded(t); s.Usage() != (client.Usage{}); {
			if !wait.Sleep(ctx, 5*time.Millisecond) {
				t.Fatalf("after %s: got %+v, want nothing in use", name, s.Usage())
			}
		}
		if err := core.Of(f.client).PendingWrites.Wait(bounded(t), "a", "b", "row", "taken"); err != nil {
			t.Fatalf("after %s: got %v, want no pending write", name, err)
		}

		last := mustLock(t, s, "a")
		s.Retire()
		last.UnlockAsync()
		eventually(t, "the retired session is gone after "+name, func() bool { return f.client.OpenSessions() == 1 })
	}
}
