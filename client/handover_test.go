package client_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
)

// handOver matches transactions that replace one claim on a lock with another.
func handOver(lock string) func(*pb.TxnRequest) bool {
	return func(txn *pb.TxnRequest) bool { return putKey(txn, lock) != "" && claimDelete(lock)(txn) }
}

// If the first goroutine in line leaves, it passes its claim on. The next one does not go
// to the end of the cluster's queue.
func TestHeadThatLeavesPassesItsClaimOn(t *testing.T) {
	for how, leave := range map[string]func() (context.Context, context.CancelFunc, error){
		"cancelled": func() (context.Context, context.CancelFunc, error) {
			ctx, cancel := context.WithCancel(context.Background())
			return ctx, cancel, context.Canceled
		},
		"out of time": func() (context.Context, context.CancelFunc, error) {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second) // starts before it is in the queue
			return ctx, func() { <-ctx.Done(); cancel() }, context.DeadlineExceeded
		},
	} {
		t.Run(how, func(t *testing.T) {
			cluster := oneMember(t)
			etcd := cluster.Client(t)
			held := hold(t, member(t, cluster, "holder"), "orders")
			between := waitFor(t, etcd, member(t, cluster, "between"), "orders", 2)
			s := session(t, member(t, cluster, "waiter"), time.Minute)
			ctx, leaveNow, want := leave()
			head := goLock(ctx, s, "orders")
			awaitQueue(t, etcd, "orders", 3)
			next := goLock(t.Context(), s, "orders")
			awaitLocalQueue(t, s, 1)
			claim, before := queueOf(t, etcd, "orders")[2], revision(t, etcd)
			leaveNow()
			got := receive(t, head, "the head of the line")
			mustBe(t, "Lock of the head", got.err, want)
			if want == context.DeadlineExceeded {
				lockedError(t, "Lock of the head", got.err, "holder", held.Token())
			}
			if now := revision(t, etcd); now != before || s.LocalWaiters("orders") != 0 {
				t.Errorf("%d commits, %d in line, want none: the next one takes the claim over", now-before, s.LocalWaiters("orders"))
			}
			unlock(t, held)
			unlock(t, granted(t, between))
			l := granted(t, next)
			if int64(l.Token()) != claim.CreateRevision {
				t.Errorf("the next goroutine holds with token %v, want %v of the claim that was passed on", l.Token(), claim.CreateRevision)
			}
			unlock(t, l)
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// A claim with other labels is not passed on.
func TestHeadKeepsAClaimWithOtherLabels(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	s := session(t, member(t, cluster, "waiter"), time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	head := goLock(ctx, labelled{s, "one"}, "orders")
	awaitQueue(t, etcd, "orders", 2)
	next := goLock(t.Context(), labelled{s, "two"}, "orders")
	awaitLocalQueue(t, s, 1)
	passed := queueOf(t, etcd, "orders")[1].CreateRevision
	cancel()
	mustBe(t, "Lock of the head", receive(t, head, "the head of the line").err, context.Canceled)
	unlock(t, held)
	l := granted(t, next)
	if int64(l.Token()) == passed {
		t.Error("the next goroutine holds with a claim that bears another's labels")
	}
	info, err := member(t, cluster, "reader").Inspect(t.Context(), "orders")
	if err != nil || len(info.Holders) != 1 || info.Holders[0].Labels["job"] != "two" {
		t.Errorf("holders %+v, %v, want one whose label says two", info.Holders, err)
	}
	unlock(t, l)
}

// The next goroutine has left when it gets the turn, with a claim. The claim goes to the
// goroutine after it, or is removed.
func TestTurnOfAGoroutineThatHasLeft(t *testing.T) {
	for how, waiters := range map[string]int{"somebody is behind": 2, "nobody is": 1} {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 3*time.Second)
			held := hold(t, f, "orders")
			ctx, cancel := context.WithCancel(t.Context())
			leaver := goLock(ctx, f, "orders")
			awaitLocalQueue(t, f.Session, 1)
			var last <-chan result
			if waiters == 2 {
				last = goLock(t.Context(), f, "orders")
				awaitLocalQueue(t, f.Session, 2)
			}
			f.faults.set(1, handOver("orders"), func(send func() error, _ context.Context) error {
				cancel() // the turn is on its way
				mustBe(t, "Lock of the one that leaves", receive(t, leaver, "it").err, context.Canceled)
				return send()
			})
			unlock(t, held)
			if waiters == 2 {
				unlock(t, granted(t, last))
			}
			awaitQueue(t, f.etcd, "orders", 0)
			unlock(t, hold(t, f, "orders"))
		})
	}
}

// The answer to the hand-over is lost. The next goroutine gets the lock, once.
func TestHandOverWithoutAnAnswer(t *testing.T) {
	for how, treat := range map[string]func(func() error, context.Context) error{
		"its reply is lost": loseReply, "it is lost": loseUnsent, "it comes late": swallow,
	} {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, 3*time.Second)
			held := hold(t, f, "orders")
			next := goLock(t.Context(), f, "orders")
			awaitLocalQueue(t, f.Session, 1)
			lost := f.faults.set(1, handOver("orders"), treat)
			start := time.Now()
			unlock(t, held)
			if took := time.Since(start); took > 1500*time.Millisecond {
				t.Errorf("Unlock took %v, want it sent again after 100 ms", took)
			}
			request := receive(t, lost.Taken, "the hand-over")
			l := granted(t, next)
			if land(t, f.etcd, request) {
				t.Error("the hand-over was applied late, want its compares to fail")
			}
			f.onlyClaim(t, l)
			if err := l.Err(); err != nil {
				t.Errorf("the next lock: got %v, want it held", err)
			}
			unlock(t, l)
		})
	}
}

// An unlock gets no answer, and the hand-over is applied after the caller gave up. No
// goroutine owns the new claim.
func TestHandOverThatLandsAfterItsUnlockWasGivenUp(t *testing.T) {
	f := newFaulty(t, 2*time.Second)
	held := hold(t, f, "orders")
	next := goLock(t.Context(), f, "orders")
	awaitLocalQueue(t, f.Session, 1)
	lost := f.faults.set(1, handOver("orders"), loseUnsent)
	f.faults.set(-1, claimDelete("orders"), loseUnsent)
	mustBe(t, "Unlock", held.Unlock(t.Context()), client.ErrUncertain)
	landed := land(t, f.etcd, receive(t, lost.Taken, "the hand-over"))
	t.Logf("the hand-over was applied late: %t", landed)
	if err := receive(t, next, "the next goroutine").err; err != nil {
		mustBe(t, "Lock of the next", err, client.ErrUnavailable)
	}
	f.faults.disarm()
	l := hold(t, f, "orders")
	f.onlyClaim(t, l)
	unlock(t, l)
	awaitQueue(t, f.etcd, "orders", 0)
}

// A full store accepts no new claim, but the old one can be released.
func TestHandOverThatIsRefusedUnlocks(t *testing.T) {
	f := newFaulty(t, 3*time.Second)
	held := hold(t, f, "orders")
	next := goLock(t.Context(), f, "orders")
	awaitLocalQueue(t, f.Session, 1)
	f.faults.set(-1, claimPut("orders"), func(func() error, context.Context) error { return rpctypes.ErrGRPCNoSpace })
	unlock(t, held)
	mustBe(t, "Lock of the next", receive(t, next, "the next goroutine").err, rpctypes.ErrNoSpace)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v, want none", keysOf(got))
	}
	f.faults.disarm()
	unlock(t, hold(t, f, "orders"))
}

// Goroutines of two clients come and leave at random. None of them hangs, nothing is left
// behind, and the tokens rise.
func TestRandomCancelsInTheLocalQueue(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	rng := random(t)
	clients := []*client.Client{member(t, cluster, "a"), member(t, cluster, "b")}
	var served ledger
	var working sync.WaitGroup
	for i := range 24 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		working.Go(func() {
			for range 60 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng.IntN(1<<rng.IntN(18)))*time.Microsecond)
				l, err := clients[i%2].Lock(ctx, "orders")
				if err == nil {
					served.enter(t, i%2, l.Token())
					unlock(t, l)
				} else if ctx.Err() == nil {
					t.Errorf("lock: %v", err)
				}
				cancel()
			}
		})
	}
	working.Wait()
	t.Logf("grants of each client: %v", served.who)
	awaitQueue(t, etcd, "orders", 0)
	for _, c := range clients {
		unlock(t, hold(t, c, "orders"))
	}
}
