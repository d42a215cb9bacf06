package lease

import (
	"container/heap"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// clockPoll is how often the clock is checked. Timers stop while a machine is
	// suspended, so a loss is noticed up to this long after it resumes.
	clockPoll = 250 * time.Millisecond

	// minRenewPause and maxRenewPause bound the backoff after a failed renewal. A member that is down or slow
	// does not make a renewal fail, because [conn.Hedge] tries the others within the same renewal.
	minRenewPause = 50 * time.Millisecond
	maxRenewPause = 2 * time.Second

	// Within renewalReserve of the deadline, renewals are hedged promptly even under load; see [conn.Policy].
	// The reserve leaves time for an election or two hung members. With a TTL of 5 s or less, every renewal falls within it.
	renewalReserve = 3 * time.Second

	// noReserve hedges a renewal promptly from the start. It is for leases whose deadlines are not known here, such as
	// those of a gateway's callers.
	noReserve = 0

	// maxBatch is how many renewals share a stream. The requests and their answers fit in the stream's flow control window.
	maxBatch = 256

	// maxBatches is how many full batches may be in flight at once. A backlog must wait in the client,
	// because at the members it would all time out together.
	maxBatches = 2

	// never is a deadline that no clock reaches.
	never = 100 * 365 * 24 * time.Hour
)

// renewFunc is renewAll for one connection.
type renewFunc func(ctx context.Context, ids []clientv3.LeaseID, reserve time.Duration) []renewal

// Renewer renews a client's leases. Leases that are due at about the same time are renewed in one
// batch, and stay together from then on. It is safe for concurrent use.
type Renewer struct {
	clock   Clock
	renew   renewFunc
	observe func(took time.Duration, err error)
	wake    chan struct{} // signaled when the first keeper changes
	work    sync.WaitGroup
	slots   *semaphore.Weighted // one for each renewal that is under way

	mu      sync.Mutex
	keepers schedule
	running bool // run is active; it returns when there are no keepers
}

// NewRenewer returns a Renewer that calls observe after each renewal.
func NewRenewer(c *conn.Conn, clock Clock, observe func(took time.Duration, err error)) *Renewer {
	renew := func(ctx context.Context, ids []clientv3.LeaseID, reserve time.Duration) []renewal {
		return renewAll(ctx, c, ids, reserve)
	}
	return &Renewer{
		clock:   clock,
		renew:   renew,
		observe: observe,
		wake:    make(chan struct{}, 1),
		slots:   semaphore.NewWeighted(int64(maxBatches * maxBatch)),
	}
}

// Keep returns the Keeper of a lease that was just granted. onEnd is called once, with the reason why
// the lease ended. The caller must call [Keeper.Start].
func (r *Renewer) Keep(l *Lease, onEnd func(cause error)) *Keeper {
	return &Keeper{
		renewer:  r,
		id:       l.ID,
		onEnd:    onEnd,
		done:     make(chan struct{}),
		ttl:      l.TTL,
		deadline: trustedUntil(l.sent, l.TTL),
		next:     l.sent + l.TTL/3,
		index:    -1,
		backoff:  wait.Backoff{Min: minRenewPause, Max: maxRenewPause},
	}
}

// KeepForWaiter renews a lease, using the login in ctx, until stop is called or the lease is gone. If the lease's TTL is not known, the
// first renewal is sent at once. There is no deadline, because a waiter relies on nothing and its lease may outlast an outage.
func (r *Renewer) KeepForWaiter(ctx context.Context, l *Lease) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	k := r.Keep(l, func(error) { cancel() })
	k.waiter = ctx
	k.deadline = never
	k.Start()
	return func() { k.End(context.Canceled) }
}

// Start starts renewing the lease and watching its deadline.
func (k *Keeper) Start() {
	k.renewer.mu.Lock()
	defer k.renewer.mu.Unlock()
	k.renewer.schedule(k, k.next)
}

// Wait returns when all Keepers and the Renewer's goroutines have ended.
func (r *Renewer) Wait() { r.work.Wait() }

// schedule makes run look at a Keeper when its renewal is due. The caller holds r.mu.
func (r *Renewer) schedule(k *Keeper, due time.Duration) {
	if k.cause != nil {
		return
	}

	k.next = min(due, k.deadline)
	if k.index < 0 {
		heap.Push(&r.keepers, k)
	} else {
		heap.Fix(&r.keepers, k.index)
	}

	switch {
	case !r.running:
		r.running = true
		r.work.Go(r.run)
	case k.index == 0:
		r.wakeUp()
	}
}

// remove takes a Keeper out of the schedule. The caller holds r.mu.
func (r *Renewer) remove(k *Keeper) {
	if k.index >= 0 {
		heap.Remove(&r.keepers, k.index)
	}
	if len(r.keepers) == 0 {
		r.wakeUp()
	}
}

func (r *Renewer) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run starts renewals and ends Keepers at their deadlines, until none is left.
func (r *Renewer) run() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel() // ends the renewals that are under way
	timer := time.NewTimer(clockPoll)
	defer timer.Stop()

	for {
		pause, more := r.startWhatIsDue(ctx)
		if !more {
			return
		}

		timer.Reset(min(pause, clockPoll))
		select {
		case <-timer.C:
		case <-r.wake:
		}
	}
}

// startWhatIsDue starts the renewals that are due. It returns the time until there is more to do, or false if there are no Keepers.
func (r *Renewer) startWhatIsDue(ctx context.Context) (pause time.Duration, more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.clock.Now()
	var due []*Keeper
	for len(r.keepers) > 0 {
		k := r.keepers[0]
		joins := len(due) > 0 && !k.renewing && k.next-now < k.ttl/30 // a renewal may join a batch up to a tenth of its interval early
		if k.next > now && !joins {
			break
		}
		if now >= k.deadline {
			heap.Pop(&r.keepers)
			r.work.Go(func() { _ = k.Err() }) // Err ends the Keeper, and onEnd may take a while
			continue
		}

		k.renewing = true
		k.next = k.deadline
		heap.Fix(&r.keepers, 0)
		if k.waiter != nil { // a waiter has its own login, so it cannot share a stream
			r.work.Go(func() { r.attempt(k.waiter, []*Keeper{k}, noReserve) })
			continue
		}
		due = append(due, k)
	}

	for batch := range slices.Chunk(due, maxBatch) {
		r.work.Go(func() { r.attempt(ctx, batch, renewalReserve) })
	}

	if len(r.keepers) == 0 {
		r.running = false
		return 0, false
	}
	return r.keepers[0].next - now, true
}

// attempt renews a batch once, waiting until the earliest deadline in the batch. Hedging finds another member
// if one hangs, and if all are slow, a new attempt would only go to the back of their queues.
func (r *Renewer) attempt(running context.Context, batch []*Keeper, reserve time.Duration) {
	if r.slots.Acquire(running, int64(len(batch))) != nil {
		return
	}
	defer r.slots.Release(int64(len(batch)))

	batch = slices.DeleteFunc(batch, func(k *Keeper) bool { return k.Err() != nil })
	if len(batch) == 0 {
		return
	}

	// sim:reached session: renewals share a batch; if len(batch) > 1
	left := batch[0].Left()
	var ids []clientv3.LeaseID
	for _, k := range batch {
		left = min(left, k.Left())
		ids = append(ids, k.id)
	}

	ctx, cancel := context.WithTimeout(running, max(left, time.Millisecond))
	defer cancel()
	sent := r.clock.Now()
	outcomes := r.renew(ctx, ids, reserve)
	took := r.clock.Now() - sent

	for i, k := range batch {
		// A canceled renewal is not reported, unless it was canceled because the last Keeper reached its deadline.
		if outcomes[i].err == nil || running.Err() == nil || errors.Is(k.Err(), ErrDeadline) {
			r.observe(took, outcomes[i].err)
		}
		k.record(sent, outcomes[i])
	}
}

// schedule is a heap of Keepers, ordered by Keeper.next.
type schedule []*Keeper

func (s schedule) Len() int           { return len(s) }
func (s schedule) Less(i, j int) bool { return s[i].next < s[j].next }

func (s schedule) Swap(i, j int) {
	s[i], s[j] = s[j], s[i]
	s[i].index, s[j].index = i, j
}

func (s *schedule) Push(x any) {
	k := x.(*Keeper)
	k.index = len(*s)
	*s = append(*s, k)
}

func (s *schedule) Pop() any {
	last := len(*s) - 1
	k := (*s)[last]
	k.index = -1
	*s = slices.Delete(*s, last, last+1)
	return k
}
