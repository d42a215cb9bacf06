package client_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// Lock returns nil if and only if the claim exists and holds, no matter when it is
// cancelled. The other calls leave nothing behind.
func TestCancelAtARandomMoment(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	rng := random(t)
	clients := []*client.Client{member(t, cluster, "a"), member(t, cluster, "b")}
	pingPong(t, etcd, clients[0], clients[1]) // opens the sessions
	before := goleak.IgnoreCurrent()
	var cycling sync.WaitGroup
	var mu sync.Mutex // protects won and cancelled
	won, cancelled := 0, 0
	for i := range 6 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		cycling.Go(func() {
			for range 100 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng.IntN(1<<rng.IntN(17)))*time.Microsecond)
				l, err := clients[i%2].Lock(ctx, "orders")
				cancel()
				if err != nil {
					mu.Lock()
					cancelled++
					mu.Unlock()
					continue
				}
				got := queueOf(t, etcd, "orders") // not under mu: it may end the goroutine
				if len(got) == 0 || got[0].CreateRevision != int64(l.Token()) {
					t.Errorf("Lock returned token %v, and the queue is %v, want it at the head", l.Token(), got)
				}
				mu.Lock()
				won++
				mu.Unlock()
				if err := l.Unlock(context.Background()); err != nil {
					t.Errorf("unlock: %v", err)
				}
			}
		})
	}
	cycling.Wait()
	t.Logf("%d locks won, %d cancelled", won, cancelled)
	if won == 0 || cancelled == 0 {
		t.Errorf("%d locks won, %d cancelled, want some of both", won, cancelled)
	}
	awaitQueue(t, etcd, "orders", 0)
	// For a cancelled watch, etcd's client may keep one watch stream per client. The next
	// wait uses this stream, and then it ends.
	pingPong(t, etcd, clients[0], clients[1])
	var left error
	defer func() {
		if left != nil {
			t.Log(left)
		}
	}()
	eventually(t, limit, "no goroutine is left", func() bool {
		left = goleak.Find(before, goleak.IgnoreAnyFunction(clientStream), goleak.IgnoreAnyFunction(memberReceiver),
			goleak.IgnoreAnyFunction(memberStream), goleak.IgnoreTopFunction(grpcStream))
		return left == nil && max(goroutinesIn(clientStream), goroutinesIn(memberReceiver), goroutinesIn(grpcStream)) <= len(clients)
	})
}

// Each client keeps one stream open for its renewals. These are the functions of its goroutines.
const (
	clientStream   = "github.com/fencelock/fencelock/internal/engine/conn.(*txnStream).run"
	grpcStream     = "google.golang.org/grpc.newClientStreamWithParams.func4"
	memberStream   = "github.com/fencelock/fencelock/cluster.(*txnStreams).serve"
	memberReceiver = "github.com/fencelock/fencelock/cluster.(*txnStream).receive"
)

// goroutinesIn counts the goroutines that are in a function.
func goroutinesIn(function string) int {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2) // a Builder never fails
	return strings.Count(stacks.String(), function+"(")
}

// pingPong makes each of two clients wait for the other.
func pingPong(t *testing.T, etcd *clientv3.Client, a, b *client.Client) {
	t.Helper()
	first := hold(t, a, "ping")
	second := waitFor(t, etcd, b, "ping", 2)
	unlock(t, first)
	held := granted(t, second)
	third := waitFor(t, etcd, a, "ping", 2)
	unlock(t, held)
	unlock(t, granted(t, third))
}

// The caller leaves just as the lock is granted. Either can come first, but both sides
// must agree which one did.
func TestCancelAtTheMomentOfTheGrant(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	c := connect(t, client.Config{Etcd: through(t, &f, cluster)})
	won, cancelled := 0, 0
	for i := range 400 {
		began := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		f.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
			err := r.Send()
			cancel()
			for range i % 3 { // the later the answer, the more likely the caller has left
				runtime.Gosched()
			}
			return err
		})
		l, err := c.Lock(ctx, "orders")
		if err == nil {
			won++
			claimOf(t, etcd, l)
			unlock(t, l)
		} else {
			cancelled++
			mustBe(t, "Lock", err, context.Canceled)
		}
		leavesOnly(t, etcd, began, queuePrefix("orders"), 0)
	}
	t.Logf("%d locks won, %d cancelled", won, cancelled)
	if won == 0 || cancelled == 0 {
		t.Errorf("%d locks won, %d cancelled, want some of both", won, cancelled)
	}
}

func TestEndedContextSendsNothing(t *testing.T) {
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := c.Lock(ctx, "orders")
	mustBe(t, "Lock", err, context.Canceled)
	_, err = c.TryLock(ctx, "orders")
	mustBe(t, "TryLock", err, context.Canceled)
}

// Whatever the cluster does, a call returns soon after its context has ended.
func TestCancelWhileNobodyAnswers(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "waiter")
	hold(t, c, "held")
	held := hold(t, member(t, cluster, "holder"), "orders")
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLock(ctx, c, "orders")
	awaitQueue(t, etcd, "orders", 2)
	cluster.Kill(0)
	entering, trying := goLock(ctx, c, "others"), make(chan result[*client.Lock], 1)
	go func() {
		_, err := c.TryLock(ctx, "more")
		trying <- result[*client.Lock]{err: err, at: time.Now()}
	}()
	// None of these calls can make progress. They end only because their contexts do.
	select {
	case got := <-waiting:
		t.Fatalf("waiting for %q ended by itself: %v", held.Name(), got.err)
	case <-time.After(200 * time.Millisecond):
	}
	cancelled := time.Now()
	cancel()
	for what, got := range map[string]<-chan result[*client.Lock]{"a wait": waiting, "an enqueue": entering, "a try": trying} {
		r := receive(t, got, what)
		mustBe(t, what, r.err, context.Canceled)
		if took := r.at.Sub(cancelled); took > promptly {
			t.Errorf("%s returned %v after its context ended, want at most %v", what, took, promptly)
		}
	}
}

// The same is true of a call that still waits for its session.
func TestCancelWhileTheSessionIsOpened(t *testing.T) {
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	start := time.Now()
	_, err := c.Lock(ctx, "orders")
	mustBe(t, "Lock", err, context.DeadlineExceeded, client.ErrUnavailable)
	if took := time.Since(start); took > 100*time.Millisecond+promptly {
		t.Errorf("Lock returned after %v, want about 100 ms", took)
	}
}

// A wait that is cancelled or times out leaves nothing behind when it returns.
func TestEveryCancelledWaitLeavesNothing(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		cluster := oneMember(t)
		etcd := cluster.Client(t)
		free := k.block(t, member(t, cluster, "holder"))
		s := session(t, member(t, cluster, "waiter"), time.Minute)
		ctx, cancel := context.WithCancel(t.Context())
		waiting := k.goGet(ctx, s)
		awaitClaims(t, etcd, k.under, 1+k.claims)
		began := time.Now()
		cancel()
		mustBe(t, "a cancelled wait", receive(t, waiting, "a cancelled wait").err, context.Canceled)
		leavesOnly(t, etcd, began, k.under, 1)
		began = time.Now()
		err := timeOut(t, 100*time.Millisecond, func(ctx context.Context) error { return second(k.acquire(ctx, s)) })
		mustBe(t, "a wait that timed out", err, context.DeadlineExceeded, client.ErrLocked)
		var locked *client.LockedError
		if errors.As(err, &locked) && locked.Holder.Owner != "holder" {
			t.Errorf("got %v, want it to name the holder", err)
		}
		leavesOnly(t, etcd, began, k.under, 1)
		free()
		unlock(t, k.get(t, s))
	})
}

// A cluster that is too slow to name the holder is not reported as an outage.
func TestTimeOutWhileTheClusterIsSlow(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, k kind) {
		cluster := oneMember(t)
		var f grpcfault.Injector
		k.block(t, member(t, cluster, "holder"))
		s := session(t, connect(t, client.Config{Etcd: through(t, &f, cluster), RequestTimeout: limit}), time.Minute)
		ctx, expire := withManualDeadline(t)
		waiting := k.goGet(ctx, s)
		awaitClaims(t, cluster.Client(t), k.under, 1+k.claims)
		// Its claim may be there before it has had the answer. Once it reads its queue, it knows that it is behind another.
		reads := f.Set(grpcfault.All, queueRead, grpcfault.Hang)
		defer f.Clear()
		intercepted(t, reads)
		f.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
		expire()
		err := receive(t, waiting, "the end of the wait").err
		mustBe(t, "a wait that timed out", err, context.DeadlineExceeded, client.ErrLocked)
		mustNotBe(t, "a wait that timed out", err, client.ErrUnavailable)
	})
}

// An update of several locks leaves their queues, and joins one again. Its deadline passes just then.
func TestTimeOutOfAnUpdateBetweenItsWaits(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	var f grpcfault.Injector
	hold(t, member(t, cluster, "holder"), "b")
	c := connect(t, client.Config{Etcd: through(t, &f, cluster), RequestTimeout: limit, TTL: time.Minute})
	alone := f.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return claimPut("b")(txn) && !claimPut("a")(txn) }, grpcfault.Hang)
	defer f.Clear()
	ctx, expire := withManualDeadline(t)
	updated := goCall(func() error { return c.UpdateAll(ctx, []string{"a", "b"}, move("a", "b")) })
	intercepted(t, alone)
	expire()
	mustBe(t, "UpdateAll", receive(t, updated, "the end of the update"), context.DeadlineExceeded, client.ErrLocked)
}

// A read that has had no answer for the request timeout is an outage, although the member still renews the session.
func TestTimeOutWhileReadsHang(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second
	cluster := oneMember(t)
	var f grpcfault.Injector
	hold(t, member(t, cluster, "holder"), "orders")
	c := hedging(connect(t, client.Config{Etcd: through(t, &f, cluster), RequestTimeout: timeout, TTL: time.Minute}))
	reads := f.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return !grpcfault.Writes(txn) }, grpcfault.Hang)
	ctx, expire := withManualDeadline(t)
	waiting := goLock(ctx, c, "orders")
	awaitQueue(t, cluster.Client(t), "orders", 2)
	eventually(t, limit, "the waiter reads its queue", func() bool { return len(reads.Taken()) > 0 })
	<-time.After(timeout)
	expire()
	err := receive(t, waiting, "the end of the wait").err
	mustBe(t, "a wait that timed out", err, context.DeadlineExceeded, client.ErrUnavailable)
	mustNotBe(t, "a wait that timed out", err, client.ErrLocked)
}

// A goroutine that waits in memory reports that the lock is held only if the one ahead of it has a claim.
func TestTimeOutAtTheTurnstileWhileTheClusterIsSlow(t *testing.T) {
	t.Parallel()
	var f grpcfault.Injector
	s := session(t, hedging(connect(t, client.Config{Etcd: through(t, &f, oneMember(t))})), time.Minute)
	held := hold(t, s, "orders")
	f.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	defer f.Clear()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := s.Lock(ctx, "orders")
	mustBe(t, "a wait behind a holder", err, context.DeadlineExceeded, client.ErrLocked)

	// After a release, the next goroutine gets no answer, and nobody is known to hold the lock.
	next := goLock(t.Context(), s, "orders")
	eventually(t, limit, "one waits at the turnstile", func() bool { return s.WaitersAtTurnstile("orders") == 1 })
	held.UnlockAsync()
	eventually(t, limit, "it has passed the turnstile", func() bool { return s.WaitersAtTurnstile("orders") == 0 })
	ctx, cancel = context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err = s.Lock(ctx, "orders")
	mustBe(t, "a wait behind a goroutine without a claim", err, client.ErrUnavailable)
	f.Clear()
	granted(t, next)
}

// A cluster that is known to be down is reported as that, although the lock was last seen held.
func TestTimeOutDuringAnOutage(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	s := session(t, member(t, cluster, "holder"), time.Hour)
	hold(t, s, "orders")
	reportsOutage := func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		return errors.Is(second(s.Lock(ctx, "orders")), client.ErrUnavailable)
	}
	cluster.Kill(0)
	cluster.Kill(1)
	eventually(t, limit, "a member without a leader counts as an outage", reportsOutage)
	cluster.Kill(2)
	eventually(t, limit, "refused connections count as an outage", reportsOutage)
}

// withManualDeadline returns a context whose deadline passes when the test says so.
func withManualDeadline(t *testing.T) (_ context.Context, expire func()) {
	ctx, cancel := context.WithCancel(t.Context())
	return manualDeadline{ctx}, cancel
}

type manualDeadline struct{ context.Context }

func (d manualDeadline) Err() error {
	if d.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// Value hides the context inside, whose error the contexts derived from this one would take over.
func (manualDeadline) Value(any) any { return nil }

// The first lock of a session writes more than later ones. Its caller can leave in time,
// too.
func TestFirstLockEndsWithItsContext(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	var f grpcfault.Injector
	c := hedging(connect(t, client.Config{Etcd: through(t, &f, cluster)}))
	f.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	for range 2 {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		began := time.Now()
		_, err := c.TryLock(ctx, "orders")
		mustBe(t, "TryLock", err, context.DeadlineExceeded)
		if took := time.Since(began); took > promptly {
			t.Errorf("it took %v, want 300ms and a little", took)
		}
	}
	f.Clear()
	unlock(t, hold(t, c, "orders"))
}
