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

	// While the members are congested, a slow renewal is not duplicated at once, because that would add to their load.
	// Within renewalReserve of the deadline it is, since the lock is then at stake; see [conn.Policy]. The reserve
	// leaves time for an election or two hung members. With a TTL of 5 s or less, every renewal falls within it.
	renewalReserve = 3 * time.Second

	// noReserve hedges a renewal promptly from the start. It is for leases whose deadlines are not known here, such as
	// those of the HTTP API's callers.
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
	wake    chan struct{} // signaled when the first lease changes
	work    sync.WaitGroup
	slots   *semaphore.Weighted // one for each renewal that is under way

	mu      sync.Mutex
	leases  schedule
	running bool // run is active; it returns when there are no leases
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

// Keep returns the Lease for a lease that was just granted. Its renewals begin when the caller calls [Lease.Start].
// onEnd is called once, with the reason why the Lease ended.
func (r *Renewer) Keep(ref *Ref, onEnd func(cause error)) *Lease {
	return &Lease{
		renewer:  r,
		id:       ref.ID,
		onEnd:    onEnd,
		done:     make(chan struct{}),
		ttl:      ref.TTL,
		deadline: trustedUntil(ref.sent, ref.TTL),
		next:     ref.sent + ref.TTL/3,
		index:    -1,
		backoff:  wait.Backoff{Min: minRenewPause, Max: maxRenewPause},
	}
}

// KeepForWaiter renews a lease, using the login in ctx, until stop is called or the lease is gone. If the lease's TTL
// is not known, the first renewal is sent at once.
//
// It is for a request that still waits in a queue. Such a request holds no lock, so it needs no deadline, and can keep
// its place if the lease outlasts an outage.
func (r *Renewer) KeepForWaiter(ctx context.Context, ref *Ref) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	l := r.Keep(ref, func(error) { cancel() })
	l.waiter = ctx
	l.deadline = never
	l.Start()
	return func() { l.End(context.Canceled) }
}

// Start starts renewing the lease and watching its deadline.
func (l *Lease) Start() {
	l.renewer.mu.Lock()
	defer l.renewer.mu.Unlock()
	l.renewer.schedule(l, l.next)
}

// Wait returns when all Leases and the Renewer's goroutines have ended.
func (r *Renewer) Wait() { r.work.Wait() }

// schedule makes run look at a Lease when its renewal is due. The caller holds r.mu.
func (r *Renewer) schedule(l *Lease, due time.Duration) {
	if l.cause != nil {
		return
	}

	l.next = min(due, l.deadline)
	if l.index < 0 {
		heap.Push(&r.leases, l)
	} else {
		heap.Fix(&r.leases, l.index)
	}

	switch {
	case !r.running:
		r.running = true
		r.work.Go(r.run)
	case l.index == 0:
		r.wakeUp()
	}
}

// remove takes a Lease out of the schedule. The caller holds r.mu.
func (r *Renewer) remove(l *Lease) {
	if l.index >= 0 {
		heap.Remove(&r.leases, l.index)
	}
	if len(r.leases) == 0 {
		r.wakeUp()
	}
}

func (r *Renewer) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run starts renewals and ends Leases at their deadlines, until none is left.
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

// startWhatIsDue starts the renewals that are due. It returns the time until there is more to do, or false if there are no Leases.
func (r *Renewer) startWhatIsDue(ctx context.Context) (pause time.Duration, more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.clock.Now()
	var due []*Lease
	for len(r.leases) > 0 {
		l := r.leases[0]
		joins := len(due) > 0 && !l.renewing && l.next-now < l.ttl/30 // a renewal may join a batch up to a tenth of its interval early
		if l.next > now && !joins {
			break
		}
		if now >= l.deadline {
			heap.Pop(&r.leases)
			r.work.Go(func() { _ = l.Err() }) // Err ends the Lease, and onEnd may take a while
			continue
		}

		l.renewing = true
		l.next = l.deadline
		heap.Fix(&r.leases, 0)
		if l.waiter != nil { // a waiter has its own login, so it cannot share a stream
			r.work.Go(func() { r.attempt(l.waiter, []*Lease{l}, noReserve) })
			continue
		}
		due = append(due, l)
	}

	for batch := range slices.Chunk(due, maxBatch) {
		r.work.Go(func() { r.attempt(ctx, batch, renewalReserve) })
	}

	if len(r.leases) == 0 {
		r.running = false
		return 0, false
	}
	return r.leases[0].next - now, true
}

// attempt renews a batch once, waiting until the earliest deadline in the batch. Hedging finds another member
// if one hangs, and if all are slow, a new attempt would only go to the back of their queues.
func (r *Renewer) attempt(running context.Context, batch []*Lease, reserve time.Duration) {
	if r.slots.Acquire(running, int64(len(batch))) != nil {
		return
	}
	defer r.slots.Release(int64(len(batch)))

	batch = slices.DeleteFunc(batch, func(l *Lease) bool { return l.Err() != nil })
	if len(batch) == 0 {
		return
	}

	// sim:reached session: renewals share a batch; if len(batch) > 1
	left := batch[0].Left()
	var ids []clientv3.LeaseID
	for _, l := range batch {
		left = min(left, l.Left())
		ids = append(ids, l.id)
	}

	ctx, cancel := context.WithTimeout(running, max(left, time.Millisecond))
	defer cancel()
	sent := r.clock.Now()
	outcomes := r.renew(ctx, ids, reserve)
	took := r.clock.Now() - sent

	for i, l := range batch {
		// A canceled renewal is not reported, unless it was canceled because the last Lease reached its deadline.
		if outcomes[i].err == nil || running.Err() == nil || errors.Is(l.Err(), ErrDeadline) {
			r.observe(took, outcomes[i].err)
		}
		l.record(sent, outcomes[i])
	}
}

// schedule is a heap of Leases, ordered by Lease.next.
type schedule []*Lease

func (s schedule) Len() int           { return len(s) }
func (s schedule) Less(i, j int) bool { return s[i].next < s[j].next }

func (s schedule) Swap(i, j int) {
	s[i], s[j] = s[j], s[i]
	s[i].index, s[j].index = i, j
}

func (s *schedule) Push(x any) {
	l := x.(*Lease)
	l.index = len(*s)
	*s = append(*s, l)
}

func (s *schedule) Pop() any {
	last := len(*s) - 1
	l := (*s)[last]
	l.index = -1
	*s = slices.Delete(*s, last, last+1)
	return l
}
