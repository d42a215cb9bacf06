package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// mostClaims returns the largest number of claims that the queue has had since a
// revision, at which it must have been empty.
func mostClaims(t *testing.T, etcd *clientv3.Client, lock string, since int64) int {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watch := etcd.Watch(ctx, queuePrefix(lock), clientv3.WithPrefix(), clientv3.WithRev(since))
	alive, most, at := map[string]bool{}, 0, int64(0)
	for end := revision(t, etcd); at < end; {
		for _, e := range receive(t, watch, "the past of a queue").Events {
			if e.Kv.ModRevision > at {
				most, at = max(most, len(alive)), e.Kv.ModRevision
			}
			alive[string(e.Kv.Key)] = true
			if e.Type == clientv3.EventTypeDelete {
				delete(alive, string(e.Kv.Key))
			}
		}
	}
	return most
}

// Each of 64 goroutines gets the lock as often as it requests it, for one commit each
// time.
func TestTurnstileServesEverybodyForOneCommitEach(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	const goroutines, rounds = 64, 5
	first := hold(t, s, "orders")
	before := revision(t, etcd)
	var served ledger
	var working sync.WaitGroup
	for i := range goroutines {
		working.Go(func() {
			for range rounds {
				l := hold(t, s, "orders")
				served.enter(t, i, l.Token())
				unlock(t, l)
			}
		})
	}
	eventually(t, limit, "everybody waits at the turnstile", func() bool { return s.WaitersAtTurnstile("orders") == goroutines })
	if got := revision(t, etcd); got != before {
		t.Errorf("%d commits by goroutines that wait at the turnstile, want none", got-before)
	}
	unlock(t, first)
	working.Wait()
	for i := range goroutines {
		if got := served.who[i]; got != rounds {
			t.Errorf("goroutine %d got the lock %d times, want %d", i, got, rounds)
		}
	}
	const grants = goroutines * rounds
	// A release waits only 200 µs for the next claim, which a busy machine often misses.
	if got := revision(t, etcd) - before; got > grants*4/3 {
		t.Errorf("%d commits for %d grants, want about one each", got, grants)
	}
	if got := mostClaims(t, etcd, "orders", int64(first.Token())); got != 1 {
		t.Errorf("%d claims in the queue at once, want one", got)
	}
}

// Processes take turns, no matter how many goroutines each of them has.
func TestProcessesAlternate(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	const grants = 300
	var served ledger
	var working sync.WaitGroup
	held := hold(t, member(t, cluster, "first"), "orders")
	for process, goroutines := range []int{8, 8, 1} {
		c := member(t, cluster, fmt.Sprint(process))
		for range goroutines {
			working.Go(func() {
				for ctx.Err() == nil && served.grants() < grants {
					l, err := c.Lock(ctx, "orders")
					if err != nil {
						t.Errorf("lock: %v", err)
						return
					}
					served.enter(t, process, l.Token())
					// Otherwise the others could take all the turns while a process is descheduled outside the queue.
					eventually(t, limit, "every process has a claim", func() bool {
						return served.grants() >= grants || len(queueOf(t, etcd, "orders")) >= 3
					})
					unlock(t, l)
				}
			})
		}
		awaitQueue(t, etcd, "orders", process+2)
	}
	unlock(t, held)
	working.Wait()
	t.Logf("grants of each process: %v", served.who)
	for process := range 3 {
		if got := served.who[process]; got < grants/10 { // each goroutine's share would be less
			t.Errorf("process %d got the lock %d times of %d, want about a third", process, got, grants)
		}
	}
	awaitQueue(t, etcd, "orders", 0)
}

func awaitAtTurnstile(t *testing.T, s *client.Session, n int) {
	t.Helper()
	eventually(t, limit, fmt.Sprintf("%d goroutines wait at the turnstile", n), func() bool { return s.WaitersAtTurnstile("orders") == n })
}

// A goroutine that gives up at the turnstile sends nothing to the cluster.
func TestCancelAtTheTurnstileSendsNothing(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	count := onCall(func(request any) {
		_, ofLease := request.(*pb.LeaseTimeToLiveRequest)
		txn, isTxn := request.(*pb.TxnRequest)
		if watching := ofLease || isTxn && claimCheck(txn); !watching { // the holder begins to watch its claim at some point
			requests.Add(1)
		}
	})
	s := session(t, clientOf(t, dial(t, oneMember(t).Endpoints(), count)), time.Minute)
	held := hold(t, s, "orders")
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLock(ctx, s, "orders")
	awaitAtTurnstile(t, s, 1)
	before := requests.Load()
	start := time.Now()
	cancel()
	got := receive(t, waiting, "a cancelled Lock")
	mustBe(t, "Lock", got.err, context.Canceled)
	mustNotBe(t, "Lock", got.err, client.ErrLocked, client.ErrUnavailable, client.ErrLost)
	if took := got.at.Sub(start); took > promptly {
		t.Errorf("Lock returned %v after its context ended, want at once", took)
	}
	if sent := requests.Load() - before; sent != 0 {
		t.Errorf("%d requests, want none", sent)
	}
	unlock(t, held)
	unlock(t, hold(t, s, "orders"))
}

// If a goroutine times out at the turnstile, its error names the client that holds the lock, not
// the goroutine that has passed the turnstile.
func TestTimeoutAtTheTurnstileNamesTheHolder(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	s := session(t, member(t, cluster, "waiter"), time.Minute)
	head := waitFor(t, etcd, s, "orders", 2)
	err := timeOut(t, 100*time.Millisecond, func(ctx context.Context) error { return second(s.Lock(ctx, "orders")) })
	mustBe(t, "Lock", err, context.DeadlineExceeded)
	lockedError(t, "Lock", err, "holder", held.Token())
	unlock(t, held)
	unlock(t, granted(t, head))
}

// The holder's claim is deleted. The next goroutine tries with a new one.
func TestLocalQueueGoesOnAfterABrokenClaim(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"noticed by the watch", "noticed by Unlock"} {
		t.Run(how, func(t *testing.T) {
			cluster := oneMember(t)
			etcd := cluster.Client(t)
			s := session(t, member(t, cluster, "a"), time.Minute)
			held := hold(t, s, "orders")
			next := goLock(t.Context(), s, "orders")
			awaitAtTurnstile(t, s, 1)
			if _, err := etcd.Delete(t.Context(), string(claimOf(t, etcd, held).Key)); err != nil {
				t.Fatal(err)
			}
			if how == "noticed by Unlock" {
				mustBe(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
			}
			got := receiveWithin(t, soon, next, "the next goroutine")
			if got.err != nil {
				t.Fatalf("the next goroutine: %v", got.err)
			}
			receive(t, held.Done(), "Done of the broken lock")
			mustBe(t, "Err of the broken lock", held.Err(), client.ErrLost)
			unlock(t, got.handle)
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// The claim of a waiter is deleted. It fails, and the goroutines behind it go on waiting.
func TestTurnstileOpensAfterABrokenWaiter(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "b"), "orders")
	s := session(t, member(t, cluster, "a"), time.Minute)
	first := waitFor(t, etcd, s, "orders", 2)
	var others []<-chan result[*client.Lock]
	for i := range 3 {
		others = append(others, goLock(t.Context(), s, "orders"))
		awaitAtTurnstile(t, s, i+1)
	}
	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "orders")[1].Key)); err != nil {
		t.Fatal(err)
	}
	mustBe(t, "Lock", receive(t, first, "the first waiter").err, client.ErrLost)
	awaitQueue(t, etcd, "orders", 2)
	unlock(t, held)
	for _, other := range others {
		unlock(t, granted(t, other))
	}
}

// The lease has ended unnoticed, and the holder unlocks while another goroutine waits.
// The lock counts as lost.
func TestHandOverAfterTheLeaseEndedIsLost(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	held := hold(t, s, "orders")
	next := goLock(t.Context(), s, "orders")
	awaitAtTurnstile(t, s, 1)
	revoke(t, etcd, s)
	mustBe(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
	mustBe(t, "Lock of the next", receive(t, next, "the next goroutine").err, client.ErrLost)
}

func TestEndOfTheSessionEndsWaitsAtTheTurnstile(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end  func(*testing.T, *clientv3.Client, *client.Session)
		want error
	}{
		"lost":   {func(t *testing.T, etcd *clientv3.Client, s *client.Session) { revoke(t, etcd, s) }, client.ErrLost},
		"closed": {func(t *testing.T, _ *clientv3.Client, s *client.Session) { _ = s.Close() }, client.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := oneMember(t)
			etcd := cluster.Client(t)
			s := session(t, member(t, cluster, "a"), time.Minute)
			held := hold(t, s, "orders")
			const waiters = 20
			var waiting []<-chan result[*client.Lock]
			for range waiters {
				waiting = append(waiting, goLock(context.Background(), s, "orders"))
			}
			awaitAtTurnstile(t, s, waiters)
			c.end(t, etcd, s)
			for _, w := range waiting {
				mustBe(t, "Lock", receiveWithin(t, soon, w, "a waiting goroutine").err, c.want)
			}
			if held.Err() == nil {
				t.Error("the lock is held, want it ended")
			}
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// The goroutine that has passed the turnstile gives up. The next one puts a claim of its own, with its labels.
func TestTurnstileOpensWhenAWaiterGivesUp(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	s := session(t, member(t, cluster, "waiter"), time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	head := goLock(ctx, labelled{s, "one"}, "orders")
	awaitQueue(t, etcd, "orders", 2)
	next := goLock(t.Context(), labelled{s, "two"}, "orders")
	awaitAtTurnstile(t, s, 1)
	passed := queueOf(t, etcd, "orders")[1].CreateRevision
	cancel()
	mustBe(t, "Lock of the head", receive(t, head, "the first goroutine").err, context.Canceled)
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

// The next goroutine gives up while its claim is on the way. The claim is removed, and the goroutine
// after it gets the lock.
func TestCancelDuringAHandOver(t *testing.T) {
	t.Parallel()
	for how, waiters := range map[string]int{"somebody is behind": 2, "nobody is": 1} {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, limit)
			held := hold(t, f, "orders")
			ctx, cancel := context.WithCancel(t.Context())
			leaver := goLock(ctx, f, "orders")
			awaitAtTurnstile(t, f.Session, 1)
			var last <-chan result[*client.Lock]
			if waiters == 2 {
				last = goLock(t.Context(), f, "orders")
				awaitAtTurnstile(t, f.Session, 2)
			}
			left := make(chan struct{})
			f.faults.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
				cancel()
				<-left
				return r.Send()
			})
			held.UnlockAsync()
			mustBe(t, "Lock of the one that leaves", receive(t, leaver, "it").err, context.Canceled)
			close(left)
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
	t.Parallel()
	for how, fault := range map[string]grpcfault.Fault{
		"its reply is lost": grpcfault.LoseAnswer, "it is lost": grpcfault.Drop, "it comes late": grpcfault.Hang,
	} {
		t.Run(how, func(t *testing.T) {
			f := newHedging(t, limit)
			held := hold(t, f, "orders")
			next := goLock(t.Context(), f, "orders")
			awaitAtTurnstile(t, f.Session, 1)
			lost := f.faults.Set(1, claimDelete("orders"), fault)
			start := time.Now()
			unlock(t, held)
			if took := time.Since(start); took > soon {
				t.Errorf("Unlock took %v, want it sent again after 100 ms", took)
			}
			request := intercepted(t, lost)
			l := granted(t, next)
			if grpcfault.Land(t, f.etcd, request) {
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

// A hand-over gets no answer, and is applied after both of its callers have given up. No
// goroutine owns the new claim.
func TestHandOverThatLandsAfterItsUnlockWasGivenUp(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)
	held := hold(t, f, "orders")
	ctx, cancel := context.WithCancel(t.Context())
	next := goLock(ctx, f, "orders")
	awaitAtTurnstile(t, f.Session, 1)
	lost := f.faults.Set(grpcfault.All, claimDelete("orders"), grpcfault.Drop)
	mustBe(t, "Unlock", held.Unlock(t.Context()), client.ErrUncertain)
	cancel()
	mustBe(t, "Lock of the next", receive(t, next, "the next goroutine").err, context.Canceled)
	landed := grpcfault.Land(t, f.etcd, intercepted(t, lost))
	t.Logf("the hand-over was applied late: %t", landed)
	f.faults.Clear()
	l := hold(t, f, "orders")
	f.onlyClaim(t, l)
	unlock(t, l)
	awaitQueue(t, f.etcd, "orders", 0)
}

// A full store accepts no new claim, but the old one can be released.
func TestHandOverThatIsRefusedUnlocks(t *testing.T) {
	f := newFaulty(t, limit)
	held := hold(t, f, "orders")
	next := goLock(t.Context(), f, "orders")
	awaitAtTurnstile(t, f.Session, 1)
	f.faults.Set(grpcfault.All, claimPut("orders"), grpcfault.Refuse(rpctypes.ErrGRPCNoSpace))
	unlock(t, held)
	mustBe(t, "Lock of the next", receive(t, next, "the next goroutine").err, client.ErrFull)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v, want none", keysOf(got))
	}
	f.faults.Clear()
	unlock(t, hold(t, f, "orders"))
}

// Goroutines of two clients come and leave at random. None of them hangs, nothing is left
// behind, and the tokens rise.
func TestRandomCancelsAtTheTurnstile(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	rng := random(t)
	clients := []*client.Client{member(t, cluster, "a"), member(t, cluster, "b")}
	var served ledger
	var working sync.WaitGroup
	for i := range 24 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		working.Go(func() {
			for round := range 60 {
				timeout := time.Duration(rng.IntN(1<<rng.IntN(18))) * time.Microsecond
				patient := round == i // so that there are tokens to compare, however slow the machine is
				if patient {
					timeout = 2 * limit
				}
				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				l, err := clients[i%2].Lock(ctx, "orders")
				if err == nil {
					served.enter(t, i%2, l.Token())
					unlock(t, l)
				} else if patient || ctx.Err() == nil {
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
