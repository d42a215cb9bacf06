package client_test

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func goPermit(ctx context.Context, s *client.Semaphore) <-chan locktest.Result[*client.Permit] {
	return locktest.Go(func() (*client.Permit, error) { return s.Acquire(ctx, client.Options{}) })
}

func mustTakePermit(t testing.TB, s *client.Semaphore) *client.Permit {
	t.Helper()
	return locktest.AwaitGrant(t, goPermit(context.Background(), s))
}

// There are never more holders than permits, and every caller gets a permit.
func TestSemaphoreNeverExceedsItsPermits(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	rng := newRandom(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b"), newClient(t, cluster, "c")}

	const permits = 3
	var inside, most atomic.Int64
	var working sync.WaitGroup
	for i := range 15 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		working.Go(func() {
			jobs := clients[i%3].Semaphore("jobs", permits)
			for range 12 {
				ctx, cancel := context.WithCancel(context.Background())
				if rng.IntN(3) == 0 { // some leave
					ctx, cancel = context.WithTimeout(ctx, time.Duration(rng.IntN(20000))*time.Microsecond)
				}
				p, err := jobs.Acquire(ctx, client.Options{})
				if err == nil {
					n := inside.Add(1)
					for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
					}
					revision(t, etcd) // takes a moment, so that one holder too many is seen
					inside.Add(-1)
					mustUnlock(t, p)
				} else if ctx.Err() == nil {
					t.Errorf("acquire: %v", err)
				}
				cancel()
			}
		})
	}
	working.Wait()

	t.Logf("at most %d held at once", most.Load())
	if got := most.Load(); got > permits {
		t.Errorf("%d held at once, want at most %d", got, permits)
	}
	awaitClaims(t, etcd, permitPrefix("jobs"), 0)
}

// The permit that becomes free need not belong to the claim right ahead. A waiter that
// watched only that claim would notice after seconds.
func TestAnyFreePermitWakesTheNext(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	holder, waiter := newClient(t, cluster, "holder").Semaphore("jobs", 2), newClient(t, cluster, "waiter").Semaphore("jobs", 2)
	mustTakePermit(t, holder)
	second := mustTakePermit(t, holder)

	waiting := goPermit(t.Context(), waiter)
	awaitClaims(t, etcd, permitPrefix("jobs"), 3)
	<-time.After(time.Second) // the waiter rereads its queue once shortly after it starts, and then not for ten seconds
	locktest.WantWaiting(t, waiting, "a waiter behind two permits")

	began := time.Now()
	mustUnlock(t, second) // not the oldest
	locktest.AwaitGrant(t, waiting)
	if took := time.Since(began); took > noticeTimeout {
		t.Errorf("it took %v until the waiter had the permit, want it not to wait for its next poll", took)
	}
}

// Callers with two different permit counts race for an unused semaphore. One count wins, and only its callers get permits.
func TestSemaphoreHasOnePermitCountAtATime(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}

	var mu sync.Mutex
	won := map[int]int{}
	var racing sync.WaitGroup
	for i := range 16 {
		racing.Go(func() {
			permits := 8 + i%2
			if _, err := clients[i/2%2].Semaphore("jobs", permits).Acquire(bounded(t), client.Options{}); err != nil {
				wantError(t, "the other permit count", err, client.ErrWrongPermits)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			won[permits]++
		})
	}
	racing.Wait()

	if len(won) != 1 || won[8]+won[9] != 8 {
		t.Errorf("got these permits by permit count: %v, want 8 with one count", won)
	}
}

func TestSemaphoreRefusesBadPermitCounts(t *testing.T) {
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	for _, permits := range []int{0, -1, keys.MaxPermits + 1} {
		_, err := c.Semaphore("jobs", permits).Acquire(t.Context(), client.Options{})
		if err == nil || !strings.Contains(err.Error(), "limit") {
			t.Errorf("%d permits: got %v, want an error", permits, err)
		}
		_, err = c.Semaphore("jobs", permits).Acquire(t.Context(), client.Options{Try: true})
		if err == nil || !strings.Contains(err.Error(), "limit") {
			t.Errorf("%d permits, try: got %v, want an error", permits, err)
		}
	}

	_, err := c.Semaphore("a//b", 1).Acquire(t.Context(), client.Options{})
	wantError(t, "a bad name", err, client.ErrInvalidName)
}

// Tries that race never take more permits than there are.
func TestSemaphoreTryRaces(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}

	for range 5 {
		var mu sync.Mutex
		var won []*client.Permit
		var racing sync.WaitGroup
		for i := range 20 {
			racing.Go(func() {
				p, err := clients[i%2].Semaphore("jobs", 4).Acquire(context.Background(), client.Options{Try: true})
				if err != nil {
					wantError(t, "a try", err, client.ErrLocked)
					return
				}
				mu.Lock()
				defer mu.Unlock()
				won = append(won, p)
			})
		}
		racing.Wait()

		if len(won) != 4 {
			t.Errorf("%d of 20 tries won, want 4", len(won))
		}
		for _, p := range won {
			mustUnlock(t, p)
		}
	}
	awaitClaims(t, etcd, permitPrefix("jobs"), 0)
}

// A waiter whose claim is gone must never hold.
func TestPermitWaiterWithoutAClaimIsLost(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustTakePermit(t, newClient(t, cluster, "a").Semaphore("jobs", 1))
	s := newSession(t, newClient(t, cluster, "b"), time.Minute)
	waiting := goPermit(t.Context(), s.Semaphore("jobs", 1))
	awaitClaims(t, etcd, permitPrefix("jobs"), 2)

	revoke(t, etcd, s)
	wantError(t, "Acquire", locktest.AwaitWithin(t, 5*time.Second, waiting, "the waiter").Err, client.ErrLost)
	mustUnlock(t, held)
}

// If a waiter times out, its error names a holder. A canceled waiter leaves nothing
// behind.
func TestPermitWaiterThatLeaves(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustTakePermit(t, newClient(t, cluster, "holder").Semaphore("jobs", 1))
	waiter := newClient(t, cluster, "waiter").Semaphore("jobs", 1)
	between := goPermit(t.Context(), waiter)
	awaitClaims(t, etcd, permitPrefix("jobs"), 2)

	began := time.Now()
	err := timeOut(t, 200*time.Millisecond, func(ctx context.Context) error { return errOf(waiter.Acquire(ctx, client.Options{})) })
	wantError(t, "Acquire", err, context.DeadlineExceeded, client.ErrLocked)
	if err != nil && !strings.Contains(err.Error(), `semaphore "jobs" is held by holder`) {
		t.Errorf("got %q, want it to name the holder", err)
	}
	wantClaimsLeft(t, etcd, began, permitPrefix("jobs"), 2)

	mustUnlock(t, held)
	mustUnlock(t, locktest.AwaitGrant(t, between))
}

// A semaphore and a lock with the same name are independent, even in a context that is
// bound to the lock.
func TestSemaphoreAndLockOfOneName(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")
	l := mustLock(t, c, "jobs")
	bound, cancel := l.Bind(t.Context())
	defer cancel()

	p, err := c.Semaphore("jobs", 1).Acquire(bound, client.Options{})
	require.NoError(t, err)
	if got := p.Context().Err(); got != nil {
		t.Errorf("its context: %v", got)
	}
	mustUnlock(t, p)
	mustUnlock(t, l)
}

// The request that sets the permit count of a new semaphore loses its answer, or arrives late. The count is set only once.
func TestSemaphorePermitsWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	for how, fault := range map[string]grpcfault.Fault{"its reply is lost": grpcfault.LoseAnswer, "it comes late": grpcfault.Hang} {
		t.Run(how, func(t *testing.T) {
			f := newHedging(t, require.Timeout)
			permitsKey := "fencelock/semaphore/jobs/@limit"
			lost := f.faults.Set(1, putsUnder(permitsKey), fault)
			held := mustTakePermit(t, f.Semaphore("jobs", 2))
			if grpcfault.Land(t, f.etcd, awaitIntercept(t, lost)) {
				t.Error("the late permit count was put over the one that is there")
			}
			mustUnlock(t, held)
		})
	}
}

func TestInspectSemaphore(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "watcher")

	info, err := c.InspectSemaphore(t.Context(), "jobs")
	if err != nil || info.Name != "jobs" || info.Permits != 0 || len(info.Holders)+len(info.Waiters) != 0 {
		t.Errorf("before anybody used it: %+v, %v; want a name and nothing else", info, err)
	}

	first := mustTakePermit(t, newClient(t, cluster, "a").Semaphore("jobs", 2))
	second := mustTakePermit(t, newClient(t, cluster, "b").Semaphore("jobs", 2))
	waiting := goPermit(t.Context(), newClient(t, cluster, "c").Semaphore("jobs", 2))
	awaitClaims(t, etcd, permitPrefix("jobs"), 3)
	if info, err = c.InspectSemaphore(t.Context(), "jobs"); err != nil {
		t.Fatal(err)
	}

	var owners []string
	for _, claim := range append(info.Holders, info.Waiters...) {
		owners = append(owners, claim.Owner)
	}
	if got := strings.Join(owners, " "); got != "a b c" || info.Permits != 2 || len(info.Waiters) != 1 || info.Revision == 0 {
		t.Errorf("got %+v, want 2 permits, the holders a and b, and c waiting", info)
	}

	mustUnlock(t, first)
	mustUnlock(t, locktest.AwaitGrant(t, waiting))
	mustUnlock(t, second)

	if _, err := c.InspectSemaphore(t.Context(), "a//b"); err == nil {
		t.Error("a name that cannot be: no error")
	}
}

// A waiter at the end of a long queue watches single claims. It holds as soon as those ahead have gone,
// and not only at its next poll.
func TestEndOfALongSemaphoreQueue(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")
	const ahead = 20
	const name = "jobs"
	s := c.Semaphore(name, 2)
	mustTakePermit(t, s)
	leaving := mustTakePermit(t, s)

	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	for range ahead - 2 {
		goPermit(ctx, s)
	}
	awaitClaims(t, etcd, permitPrefix(name), ahead)

	last := goPermit(t.Context(), s)
	awaitClaims(t, etcd, permitPrefix(name), ahead+1)
	<-time.After(time.Second) // the waiter rereads its queue once shortly after it starts, and then not for ten seconds
	locktest.WantWaiting(t, last, "the last waiter")

	leave()
	mustUnlock(t, leaving)
	require.NoError(t, locktest.AwaitWithin(t, 7*time.Second, last, "the last waiter").Err)
}
