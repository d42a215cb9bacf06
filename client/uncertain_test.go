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
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/netfault"
)

// faulty is a session whose transactions pass through faults, next to a client without
// faults.
type faulty struct {
	*client.Session
	client *client.Client
	faults faults
	etcd   *clientv3.Client // without faults
}

// newFaulty returns a session whose requests time out after this time.
func newFaulty(t *testing.T, timeout time.Duration) *faulty {
	t.Helper()
	cluster := oneMember(t)
	f := &faulty{etcd: cluster.Client(t)}
	f.client = connect(t, client.Config{Etcd: f.faults.client(t, cluster), Owner: "faulty", DialTimeout: timeout})
	f.Session = session(t, f.client, time.Minute)
	return f
}

func (f *faulty) key(lock string, n int) string {
	return fmt.Sprintf("%s%x-%d", queuePrefix(lock), f.Lease(), n)
}

// onlyClaim waits until the queue contains only the lock's claim.
func (f *faulty) onlyClaim(t *testing.T, l *client.Lock) {
	t.Helper()
	eventually(t, limit, fmt.Sprintf("the claim of token %v is the only one", l.Token()), func() bool {
		claims := queueOf(t, f.etcd, l.Name())
		return len(claims) == 1 && claims[0].CreateRevision == int64(l.Token())
	})
}

// acquirers are the two ways to get a lock.
var acquirers = map[string]func(*faulty, context.Context, string) (*client.Lock, error){
	"Lock":    func(f *faulty, ctx context.Context, name string) (*client.Lock, error) { return f.Lock(ctx, name) },
	"TryLock": func(f *faulty, ctx context.Context, name string) (*client.Lock, error) { return f.TryLock(ctx, name) },
}

// An enqueue is delayed and sent again. There is one claim. When the first request
// arrives after all, it does nothing, neither while the lock is held nor later.
func TestEnqueueThatLandsLateDoesNothing(t *testing.T) {
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 3*time.Second)
			late := f.faults.set(1, claimPut("orders"), swallow)
			l, err := acquire(f, t.Context(), "orders")
			if err != nil {
				t.Fatalf("got %v, want the lock by a second request", err)
			}
			request := receive(t, late.Taken, "the first enqueue")
			if land(t, f.etcd, request) {
				t.Error("the late request was carried out, too")
			}
			f.onlyClaim(t, l)
			unlock(t, l)
			if land(t, f.etcd, request) {
				t.Error("the late request was carried out after the unlock")
			}
			awaitQueue(t, f.etcd, "orders", 0)
		})
	}
}

// The claim was put, but the answer was lost. The claim belongs to the session, and
// holds.
func TestEnqueueWithoutAnAnswerHolds(t *testing.T) {
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 3*time.Second)
			lost := f.faults.set(1, claimPut("orders"), loseReply)
			l, err := acquire(f, t.Context(), "orders")
			if err != nil {
				t.Fatal(err)
			}
			if got, want := string(claimOf(t, f.etcd, l).Key), putKey(receive(t, lost.Taken, "the enqueue"), "orders"); got != want {
				t.Errorf("the claim lies at %s, want %s, which was put", got, want)
			}
			f.onlyClaim(t, l)
			unlock(t, l)
		})
	}
}

// If there is already a claim at the key that the session wants to use, the session does
// not adopt it, because its past is unknown.
func TestExistingClaimIsNotAdopted(t *testing.T) {
	f := newFaulty(t, 3*time.Second)
	unlock(t, hold(t, f, "orders"))
	key := f.key("orders", 0)
	if _, err := f.etcd.Put(t.Context(), key, "", clientv3.WithLease(clientv3.LeaseID(f.Lease()))); err != nil {
		t.Fatal(err)
	}
	waiting := goLock(t.Context(), f, "orders")
	awaitQueue(t, f.etcd, "orders", 2)
	if _, err := f.etcd.Delete(t.Context(), key); err != nil {
		t.Fatal(err)
	}
	unlock(t, granted(t, waiting))
}

// There is no answer at all. The caller gets an error, and nothing is left in the end.
func TestEnqueuesWithoutAnyAnswerLeaveNothing(t *testing.T) {
	t.Parallel()
	for how, acquire := range acquirers {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 2*time.Second)
			f.faults.set(-1, claimPut("orders"), loseReply)
			_, err := acquire(f, t.Context(), "orders")
			mustBe(t, how, err, client.ErrUnavailable)
			mustNotBe(t, how, err, client.ErrLocked)
			f.faults.disarm()
			awaitQueue(t, f.etcd, "orders", 0)
			unlock(t, hold(t, f, "orders"))
		})
	}
}

// The request is applied after its caller has left.
func TestEnqueueOfACancelledLockThatLandsLateIsRemoved(t *testing.T) {
	f := newFaulty(t, 2*time.Second)
	late := f.faults.set(1, claimPut("orders"), swallow)
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLock(ctx, f, "orders")
	request := receive(t, late.Taken, "the enqueue")
	cancel()
	mustBe(t, "Lock", receive(t, waiting, "the cancelled Lock").err, context.Canceled)
	receive(t, late.Done, "the end of the enqueue")
	land(t, f.etcd, request)
	awaitQueue(t, f.etcd, "orders", 0)
	unlock(t, hold(t, f, "orders"))
}

// A claim is put after its caller has left. TryLock does not mistake it for a holder.
func TestTryLockWaitsUntilAbandonedClaimsAreGone(t *testing.T) {
	f := newFaulty(t, 10*time.Second)
	for range 10 {
		applied := make(chan struct{})
		slow := f.faults.set(1, claimPut("orders"), func(send func() error, _ context.Context) error {
			<-applied
			return send()
		})
		ctx, cancel := context.WithCancel(t.Context())
		waiting := goLock(ctx, f, "orders")
		receive(t, slow.Taken, "the enqueue")
		cancel()
		mustBe(t, "Lock", receive(t, waiting, "the cancelled Lock").err, context.Canceled)
		tried := make([]result, 20)
		var work sync.WaitGroup
		for i := range tried {
			work.Go(func() { tried[i].lock, tried[i].err = f.TryLock(t.Context(), "orders") })
		}
		close(applied)
		work.Wait()
		holders := map[fencing.Token]bool{}
		for _, try := range tried {
			if try.err == nil {
				holders[try.lock.Token()] = true
				unlock(t, try.lock)
			}
		}
		for _, try := range tried {
			var locked *client.LockedError
			if errors.As(try.err, &locked) && !holders[locked.Holder.Token] {
				t.Fatalf("TryLock: got %v, but that claim was given up", try.err)
			}
		}
	}
}

func TestUnlockWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)
	l := hold(t, f, "orders")
	f.faults.set(-1, claimDelete("orders"), loseReply)
	start := time.Now()
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrUncertain)
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Unlock took %v, want about the DialTimeout of 2 s", took)
	}
	mustBe(t, "second Unlock", l.Unlock(t.Context()), client.ErrNotHeld)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v, want none", keysOf(got))
	}
}

// No delete arrives until Unlock has given up. Once the network works again, the claim still
// goes away.
func TestUnlockThatNeverArrives(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)
	l := hold(t, f, "orders")
	f.faults.set(-1, claimDelete("orders"), swallow)
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrUncertain)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 1 {
		t.Fatalf("queue %v, want the claim whose deletes never arrived", keysOf(got))
	}
	f.faults.disarm()
	awaitQueue(t, f.etcd, "orders", 0)
	unlock(t, hold(t, f, "orders"))
}

// A delete is applied after the same session has locked again. It does not affect the
// newer lock.
func TestLateDeleteLeavesTheNewerLock(t *testing.T) {
	check := func(t *testing.T, f *faulty, l *client.Lock, request *pb.TxnRequest) {
		t.Helper()
		if land(t, f.etcd, request) {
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
		f := newFaulty(t, 3*time.Second)
		seen := f.faults.set(1, claimDelete("orders"), pass)
		first := hold(t, f, "orders")
		key := string(claimOf(t, f.etcd, first).Key)
		unlock(t, first)
		second := hold(t, f, "orders")
		if got := string(claimOf(t, f.etcd, second).Key); got != key {
			t.Errorf("the second claim lies at %s, want %s again, since its past is certain", got, key)
		}
		check(t, f, second, receive(t, seen.Taken, "the delete"))
	})
	t.Run("timed out", func(t *testing.T) {
		f := newFaulty(t, 3*time.Second)
		first := hold(t, f, "orders")
		late := f.faults.set(1, claimDelete("orders"), swallow)
		unlock(t, first) // by the second attempt
		second := hold(t, f, "orders")
		check(t, f, second, receive(t, late.Taken, "the first delete"))
		unlock(t, second)
	})
}

// The same happens on a real link, which holds requests back and delivers them later.
func TestRequestsHeldByTheNetworkLeaveNothing(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	proxy := netfault.New(t, cluster.Endpoint(0))
	c := connect(t, client.Config{Endpoints: []string{proxy.Addr()}, DialTimeout: 2 * time.Second, TTL: time.Minute})
	for _, fault := range []struct {
		name  string
		begin func()
	}{
		{"requests", proxy.StallRequests},
		{"replies", proxy.StallReplies},
		{"both", proxy.Stall},
	} {
		t.Run(fault.name, func(t *testing.T) {
			unlock(t, hold(t, c, "orders"))
			fault.begin()
			_, err := c.Lock(t.Context(), "orders")
			mustBe(t, "Lock", err, client.ErrUnavailable)
			_, err = c.TryLock(t.Context(), "orders")
			mustBe(t, "TryLock", err, client.ErrUnavailable)
			if err != nil && !strings.Contains(err.Error(), proxy.Addr()) {
				t.Errorf("got %q, want it to name the endpoint %s", err, proxy.Addr())
			}
			proxy.Pass()
			awaitQueue(t, etcd, "orders", 0)
			l, err := c.TryLock(t.Context(), "orders")
			if err != nil {
				t.Fatalf("TryLock after all: got %v, want the lock", err)
			}
			unlock(t, l)
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// etcd applies the write that takes the store over its quota, and then reports that the
// store is full. The claim exists, and the session knows it.
func TestClaimThatFilledTheStoreHolds(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 3*time.Second)
	f.faults.set(1, claimPut("orders"), func(send func() error, _ context.Context) error {
		_ = send()
		return rpctypes.ErrGRPCNoSpace
	})
	l := hold(t, f, "orders")
	f.onlyClaim(t, l)
	unlock(t, l)
	awaitQueue(t, f.etcd, "orders", 0)
}

// A delete was lost, and the lock had been broken. The next attempt finds no claim, but
// it was not this Unlock that removed it.
func TestUnlockOfABrokenLockIsLost(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 3*time.Second)
	l := hold(t, f, "orders")
	f.faults.set(1, claimDelete("orders"), func(_ func() error, _ context.Context) error {
		other := connect(t, client.Config{Etcd: f.etcd})
		if err := other.Break(context.Background(), "orders", l.Token()); err != nil {
			t.Errorf("break: %v", err)
		}
		f.faults.disarm()
		return loseUnsent(nil, nil)
	})
	f.faults.set(-1, claimDelete("orders"), swallow) // copies, made because the answer is late
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)
}

// The first copy of a claim is late. Another copy is refused, and so is the next request.
// If the late one is applied now, the claim has an owner and does not leak.
func TestLateClaimAfterARefusal(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 3*time.Second)
	unlock(t, hold(t, f, "warm"))
	refuse := func(func() error, context.Context) error { return rpctypes.ErrGRPCPermissionDenied }
	late := f.faults.set(1, claimPut("orders"), swallow)
	f.faults.set(1, claimPut("orders"), refuse)
	next := f.faults.set(1, anyTxn, refuse)
	got := goLock(t.Context(), f, "orders")
	receive(t, next.Done, "the refusal")
	land(t, f.etcd, receive(t, late.Taken, "the late claim"))
	if r := receive(t, got, "Lock"); r.err == nil {
		unlock(t, r.lock)
	}
	awaitQueue(t, f.etcd, "orders", 0)
}
