package monitor

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// pause is the minimum time between two counts, and rest is that time as a multiple
	// of the duration of the last count, so counting takes at most 5 % of one core.
	pause = 5 * time.Second
	rest  = 20

	// scrapeWait is how long a scrape waits for a new count. After that, it returns the
	// last one.
	scrapeWait = 500 * time.Millisecond
)

// Stats is the result of counting a member's own data, which may lag behind the
// cluster's.
type Stats struct {
	Held    int // locks that are held
	Waiters int // claims that wait for a lock or a semaphore
	Stuck   int // locks and semaphores blocked by a deadlock or a stale holder; see package waitgraph
	Permits int // claims that hold a semaphore
	Leases  int // one for each session
	Fences  int // guards that have a fence

	Oldest  time.Time // when the oldest claim was put, by its owner's clock, or zero; elections and partitions do not count
	Waiting time.Time // like Oldest, but only for waiters that are not standbys; see keys.Purpose

	Revision int64
	Alarms   map[string]bool // maps each kind of alarm to whether a member has raised it
	Ready    bool

	Jobs    int   // scheduled jobs that have run
	Stalest []Job // up to maxJobs jobs with the earliest OverdueAt

	At time.Time // when the count began; zero: never
}

// maxJobs bounds the series of each metric that has a job's name as its label.
const maxJobs = 500

// Job is a scheduled job.
type Job struct {
	Name      string
	Since     time.Time // the last success, or the first start if there is none, according to the runner's clock
	OverdueAt time.Time // when the job becomes overdue, as recorded by its runner; zero: never
}

// Counter counts in the background, on demand.
type Counter struct {
	count func(context.Context) (Stats, error)
	asked chan struct{} // holds at most one pending request for a count
	done  chan struct{} // closed when Run returns

	mu     sync.Mutex
	last   Stats
	due    time.Time     // when the last count becomes stale
	counts chan struct{} // closed and replaced after each count
}

// NewCounter returns a Counter. It does not count until Run is called.
func NewCounter(count func(context.Context) (Stats, error)) *Counter {
	return &Counter{
		count:  count,
		asked:  make(chan struct{}, 1),
		done:   make(chan struct{}),
		counts: make(chan struct{}),
	}
}

// Run counts on demand until ctx ends. It must be called only once.
func (c *Counter) Run(ctx context.Context) {
	defer close(c.done)
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.asked:
		}

		began := time.Now()
		stats, err := c.count(ctx)
		c.keep(stats, err, began)
	}
}

// keep stores a count. If counting failed, it keeps the previous count, whose age is exported as a metric.
func (c *Counter) keep(stats Stats, err error, began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.due = time.Now().Add(max(pause, rest*time.Since(began)))
	if err == nil {
		c.last = stats
		c.last.At = began
	}

	close(c.counts)
	c.counts = make(chan struct{})
}

// errUncounted means that the member is not ready, or the first count has not finished.
var errUncounted = errors.New("not counted yet")

// current returns the last count. If that is too old, it waits up to scrapeWait for a new
// one.
func (c *Counter) current() (Stats, error) {
	c.mu.Lock()
	fresh := time.Now().Before(c.due)
	counts := c.counts
	c.mu.Unlock()
	if !fresh {
		c.await(counts)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last.At.IsZero() {
		return Stats{}, errUncounted
	}
	return c.last, nil
}

func (c *Counter) await(counts <-chan struct{}) {
	select {
	case c.asked <- struct{}{}:
	default: // already requested
	}

	timer := time.NewTimer(scrapeWait)
	defer timer.Stop()
	select {
	case <-counts:
	case <-c.done:
	case <-timer.C:
	}
}
