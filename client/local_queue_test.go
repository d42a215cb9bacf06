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
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// mostClaims returns the greatest length that a queue has had since a revision. The queue must have been empty before that revision.
func mostClaims(t *testing.T, etcd *clientv3.Client, lock string, since int64) int {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watch := etcd.Watch(ctx, queuePrefix(lock), clientv3.WithPrefix(), clientv3.WithRev(since))

	alive, most, at := map[string]bool{}, 0, int64(0)
	for end := revision(t, etcd); at < end; {
		for _, e := range locktest.Await(t, watch, "the past of a queue").Events {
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
func TestLocalQueueServesEverybodyForOneCommitEach(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)
	const goroutines, rounds = 64, 5
	first := mustLock(t, s, "orders")
	before := revision(t, etcd)

	var served ledger
	var working sync.WaitGroup
	for i := range goroutines {
		working.Go(func() {
			for range rounds {
				l := mustLock(t, s, "orders")
				served.enter(t, i, l.Token())
				mustUnlock(t, l)
			}
		})
	}
	eventually(t, "everybody waits in the local queue", func() bool { return s.WaitersInLocalQueue("orders") == goroutines })
	if got := revision(t, etcd); got != before {
		t.Errorf("%d commits by goroutines that wait in the local queue, want none", got-before)
	}

	mustUnlock(t, first)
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
	cluster := startMember(t)
	etcd := cluster.Client(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	const grants = 300
	var served ledger
	var working sync.WaitGroup
	held := mustLock(t, newClient(t, cluster, "first"), "orders")
	for process, goroutines := range []int{8, 8, 1} {
		c := newClient(t, cluster, fmt.Sprint(process))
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
					eventually(t, "every process has a claim", func() bool {
						return served.grants() >= grants || len(queueOf(t, etcd, "orders")) >= 3
					})
					mustUnlock(t, l)
				}
			})
		}
		awaitQueue(t, etcd, "orders", process+2)
	}

	mustUnlock(t, held)
	working.Wait()
	t.Logf("grants of each process: %v", served.who)
	for process := range 3 {
		if got := served.who[process]; got < grants/10 { // if goroutines took turns, the last process would get less
			t.Errorf("process %d got the lock %d times of %d, want about a third", process, got, grants)
		}
	}
	awaitQueue(t, etcd, "orders", 0)
}

func awaitInLocalQueue(t *testing.T, s *client.Session, n int) {
	t.Helper()
	eventually(t, fmt.Sprintf("%d goroutines wait in the local queue", n), func() bool { return s.WaitersInLocalQueue("orders") == n })
}

// A goroutine that gives up in the local queue sends nothing to the cluster.
func TestCancelInTheLocalQueueSendsNothing(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	count := onCall(func(request any) {
		_, isRenewal := request.(*pb.LeaseKeepAliveRequest)
		txn, isTxn := request.(*pb.TxnRequest)
		// The holder renews its lease, and begins to watch its claim at some point.
		if ofHolder := isRenewal || (isTxn && claimCheck(txn)); !ofHolder {
			requests.Add(1)
		}
	})

	s := newSession(t, dial(t, startMember(t).Endpoints(), count...), time.Minute)
	held := mustLock(t, s, "orders")
	ctx, cancel := context.WithCancel(t.Context())
	waiting := goLock(ctx, s, "orders")
	awaitInLocalQueue(t, s, 1)

	before := requests.Load()
	began := time.Now()
	cancel()
	got := locktest.Await(t, waiting, "a canceled Lock")

	wantError(t, "Lock", got.Err, context.Canceled)
	wantOtherError(t, "Lock", got.Err, client.ErrLocked, client.ErrUnavailable, client.ErrLost)
	if took := got.At.Sub(began); took > cancelTimeout {
		t.Errorf("Lock returned %v after its context ended, want at once", took)
	}
	if sent := requests.Load() - before; sent != 0 {
		t.Errorf("%d requests, want none", sent)
	}

	mustUnlock(t, held)
	mustUnlock(t, mustLock(t, s, "orders"))
}

// If a goroutine times out in the local queue, its error names the client that holds the lock, not
// the goroutine at the head of the local queue.
func TestTimeoutInTheLocalQueueNamesTheHolder(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	s := newSession(t, newClient(t, cluster, "waiter"), time.Minute)
	head := startWaiter(t, etcd, s, "orders", 2)

	err := timeOut(t, 100*time.Millisecond, func(ctx context.Context) error { return errOf(s.Lock(ctx, "orders")) })
	wantError(t, "Lock", err, context.DeadlineExceeded)
	wantLockedBy(t, "Lock", err, "holder", held.Token())

	mustUnlock(t, held)
	mustUnlock(t, locktest.AwaitGrant(t, head))
}

// The holder's claim is deleted. The next goroutine tries with a new one.
func TestLocalQueueGoesOnAfterABrokenClaim(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"noticed by the watch", "noticed by Unlock"} {
		t.Run(how, func(t *testing.T) {
			cluster := startMember(t)
			etcd := cluster.Client(t)
			s := newSession(t, newClient(t, cluster, "a"), time.Minute)
			held := mustLock(t, s, "orders")
			next := goLock(t.Context(), s, "orders")
			awaitInLocalQueue(t, s, 1)

			if _, err := etcd.Delete(t.Context(), string(claimOf(t, etcd, held).Key)); err != nil {
				t.Fatal(err)
			}
			if how == "noticed by Unlock" {
				wantError(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
			}

			got := locktest.AwaitWithin(t, noticeTimeout, next, "the next goroutine")
			if got.Err != nil {
				t.Fatalf("the next goroutine: %v", got.Err)
			}
			locktest.Await(t, held.Done(), "Done of the broken lock")
			wantError(t, "Err of the broken lock", held.Err(), client.ErrLost)
			mustUnlock(t, got.Handle)
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// The claim of a waiter is deleted. It fails, and the goroutines behind it go on waiting.
func TestLocalQueueMovesOnAfterABrokenWaiter(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "b"), "orders")
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)

	first := startWaiter(t, etcd, s, "orders", 2)
	var others []<-chan locktest.Result[*client.Lock]
	for i := range 3 {
		others = append(others, goLock(t.Context(), s, "orders"))
		awaitInLocalQueue(t, s, i+1)
	}

	if _, err := etcd.Delete(t.Context(), string(queueOf(t, etcd, "orders")[1].Key)); err != nil {
		t.Fatal(err)
	}
	wantError(t, "Lock", locktest.Await(t, first, "the first waiter").Err, client.ErrLost)
	awaitQueue(t, etcd, "orders", 2)

	mustUnlock(t, held)
	for _, other := range others {
		mustUnlock(t, locktest.AwaitGrant(t, other))
	}
}

// The lease has ended unnoticed, and the holder unlocks while another goroutine waits.
// The lock counts as lost.
func TestHandOverAfterTheLeaseEndedIsLost(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	s := newSession(t, newClient(t, cluster, "a"), time.Minute)
	held := mustLock(t, s, "orders")
	next := goLock(t.Context(), s, "orders")
	awaitInLocalQueue(t, s, 1)

	revoke(t, etcd, s)
	wantError(t, "Unlock", held.Unlock(t.Context()), client.ErrLost)
	wantError(t, "Lock of the next", locktest.Await(t, next, "the next goroutine").Err, client.ErrLost)
}

func TestEndOfTheSessionEndsWaitsInTheLocalQueue(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end  func(*testing.T, *clientv3.Client, *client.Session)
		want error
	}{
		"lost":   {func(t *testing.T, etcd *clientv3.Client, s *client.Session) { revoke(t, etcd, s) }, client.ErrLost},
		"closed": {func(t *testing.T, _ *clientv3.Client, s *client.Session) { _ = s.Close() }, client.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := startMember(t)
			etcd := cluster.Client(t)
			s := newSession(t, newClient(t, cluster, "a"), time.Minute)
			held := mustLock(t, s, "orders")

			const waiters = 20
			var waiting []<-chan locktest.Result[*client.Lock]
			for range waiters {
				waiting = append(waiting, goLock(context.Background(), s, "orders"))
			}
			awaitInLocalQueue(t, s, waiters)

			c.end(t, etcd, s)
			for _, w := range waiting {
				wantError(t, "Lock", locktest.AwaitWithin(t, noticeTimeout, w, "a waiting goroutine").Err, c.want)
			}
			if held.Err() == nil {
				t.Error("the lock is held, want it ended")
			}
			awaitQueue(t, etcd, "orders", 0)
		})
	}
}

// The goroutine at the head of the local queue gives up. The next one puts a claim of its own, with its labels.
func TestLocalQueueMovesOnWhenAWaiterGivesUp(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "holder"), "orders")
	s := newSession(t, newClient(t, cluster, "waiter"), time.Minute)

	ctx, cancel := context.WithCancel(t.Context())
	head := goLock(ctx, labeled{s, "one"}, "orders")
	awaitQueue(t, etcd, "orders", 2)
	next := goLock(t.Context(), labeled{s, "two"}, "orders")
	awaitInLocalQueue(t, s, 1)
	passed := queueOf(t, etcd, "orders")[1].CreateRevision

	cancel()
	wantError(t, "Lock of the head", locktest.Await(t, head, "the first goroutine").Err, context.Canceled)

	mustUnlock(t, held)
	l := locktest.AwaitGrant(t, next)
	if int64(l.Token()) == passed {
		t.Error("the next goroutine holds with a claim that bears another's labels")
	}

	info, err := newClient(t, cluster, "reader").Inspect(t.Context(), "orders")
	if err != nil || len(info.Holders) != 1 || info.Holders[0].Labels["job"] != "two" {
		t.Errorf("holders %+v, %v, want one whose label says two", info.Holders, err)
	}
	mustUnlock(t, l)
}

// The next goroutine gives up while its claim is on the way. The claim is removed, and the goroutine
// after it gets the lock.
func TestCancelDuringAHandOver(t *testing.T) {
	t.Parallel()
	for how, waiters := range map[string]int{"somebody is behind": 2, "nobody is": 1} {
		t.Run(how, func(t *testing.T) {
			f := newFaulty(t, require.Timeout)
			held := mustLock(t, f, "orders")

			ctx, cancel := context.WithCancel(t.Context())
			leaver := goLock(ctx, f, "orders")
			awaitInLocalQueue(t, f.Session, 1)
			var last <-chan locktest.Result[*client.Lock]
			if waiters == 2 {
				last = goLock(t.Context(), f, "orders")
				awaitInLocalQueue(t, f.Session, 2)
			}

			left := make(chan struct{})
			f.faults.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
				cancel()
				<-left
				return r.Send()
			})
			held.UnlockAsync()
			wantError(t, "Lock of the one that leaves", locktest.Await(t, leaver, "it").Err, context.Canceled)
			close(left)

			if waiters == 2 {
				mustUnlock(t, locktest.AwaitGrant(t, last))
			}
			awaitQueue(t, f.etcd, "orders", 0)
			mustUnlock(t, mustLock(t, f, "orders"))
		})
	}
}

// The answer to the handoff is lost. The next goroutine gets the lock, once.
func TestHandOverWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	for how, fault := range map[string]grpcfault.Fault{
		"its reply is lost": grpcfault.LoseAnswer, "it is lost": grpcfault.Drop, "it comes late": grpcfault.Hang,
	} {
		t.Run(how, func(t *testing.T) {
			f := newHedging(t, require.Timeout)
			held := mustLock(t, f, "orders")
			next := goLock(t.Context(), f, "orders")
			awaitInLocalQueue(t, f.Session, 1)

			lost := f.faults.Set(1, claimDelete("orders"), fault)
			began := time.Now()
			mustUnlock(t, held)
			if took := time.Since(began); took > noticeTimeout {
				t.Errorf("Unlock took %v, want it sent again after 100 ms", took)
			}

			request := awaitIntercept(t, lost)
			l := locktest.AwaitGrant(t, next)
			if grpcfault.Land(t, f.etcd, request) {
				t.Error("the handoff was applied late, want its compares to fail")
			}
			f.awaitOnlyClaim(t, l)
			if err := l.Err(); err != nil {
				t.Errorf("the next lock: got %v, want it held", err)
			}
			mustUnlock(t, l)
		})
	}
}

// A handoff gets no answer, and is applied after both of its callers have given up. No
// goroutine owns the new claim.
func TestHandOverThatLandsAfterItsUnlockWasGivenUp(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 2*time.Second)
	held := mustLock(t, f, "orders")
	ctx, cancel := context.WithCancel(t.Context())
	next := goLock(ctx, f, "orders")
	awaitInLocalQueue(t, f.Session, 1)

	lost := f.faults.Set(grpcfault.All, claimDelete("orders"), grpcfault.Drop)
	wantError(t, "Unlock", held.Unlock(t.Context()), client.ErrUncertain)
	cancel()
	wantError(t, "Lock of the next", locktest.Await(t, next, "the next goroutine").Err, context.Canceled)

	landed := grpcfault.Land(t, f.etcd, awaitIntercept(t, lost))
	t.Logf("the handoff was applied late: %t", landed)
	f.faults.Clear()

	l := mustLock(t, f, "orders")
	f.awaitOnlyClaim(t, l)
	mustUnlock(t, l)
	awaitQueue(t, f.etcd, "orders", 0)
}

// A full store accepts no new claim, but the old one can be released.
func TestHandOverThatIsRefusedUnlocks(t *testing.T) {
	f := newFaulty(t, require.Timeout)
	held := mustLock(t, f, "orders")
	next := goLock(t.Context(), f, "orders")
	awaitInLocalQueue(t, f.Session, 1)

	f.faults.Set(grpcfault.All, claimPut("orders"), grpcfault.Refuse(rpctypes.ErrGRPCNoSpace))
	mustUnlock(t, held)
	wantError(t, "Lock of the next", locktest.Await(t, next, "the next goroutine").Err, client.ErrFull)
	if got := queueOf(t, f.etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v, want none", keysOf(got))
	}

	f.faults.Clear()
	mustUnlock(t, mustLock(t, f, "orders"))
}

// Goroutines of two clients come and leave at random. None of them hangs, nothing is left
// behind, and the tokens rise.
func TestRandomCancelsInTheLocalQueue(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	rng := newRandom(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}

	var served ledger
	var working sync.WaitGroup
	for i := range 24 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		working.Go(func() {
			for round := range 60 {
				timeout := time.Duration(rng.IntN(1<<rng.IntN(18))) * time.Microsecond
				patient := round == i // so that there are tokens to compare, however slow the machine is
				if patient {
					timeout = 2 * require.Timeout
				}

				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				l, err := clients[i%2].Lock(ctx, "orders")
				if err == nil {
					served.enter(t, i%2, l.Token())
					mustUnlock(t, l)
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
		mustUnlock(t, mustLock(t, c, "orders"))
	}
}
