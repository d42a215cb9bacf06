package console

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/auth"
)

const (
	// A snapshot is reused for ageFactor times as long as it took to read, so that the console
	// takes a small share of the member's time however many locks there are.
	ageFactor = 20
	minAge    = time.Second
	maxAge    = 20 * time.Second
)

// cacheAge returns how long to reuse something, given how long it took to read.
func cacheAge(took time.Duration) time.Duration { return min(max(ageFactor*took, minAge), maxAge) }

// costMeter estimates the cost of work that is repeated, from how long it takes. Work that is slow only once has
// waited for an election or a hung member. It must not delay the next attempt, which will show what has happened.
type costMeter struct{ previous time.Duration }

// measure records a duration, and returns the shorter of the last two.
func (m *costMeter) measure(took time.Duration) time.Duration {
	cost := min(m.previous, took)
	m.previous = took
	return cost
}

// cache holds the latest snapshot, jobs and lists of records for all viewers who may read the same prefixes.
// It must hold nothing that depends on which of them has read it, so its snapshots have no members.
type cache struct {
	console  *Console
	prefixes []string

	busy   chan struct{} // a context-aware mutex, held while taking a snapshot
	latest atomic.Pointer[snapshot]
	cost   costMeter // of reading the locks; guarded by busy

	jobsBusy chan struct{} // like busy; guards jobs and jobsCost
	jobs     jobList
	jobsCost costMeter

	recordsBusy chan struct{}         // like busy; guards records
	records     map[string]recordList // keyed by the lock's name; never holds a value
}

// cacheFor returns the cache for a set of prefixes, and resets its idle timer.
func (c *Console) cacheFor(prefixes []string) *cache {
	return c.caches.get(fmt.Sprintf("%q", prefixes), func() *cache {
		return &cache{
			console:     c,
			prefixes:    prefixes,
			busy:        make(chan struct{}, 1),
			jobsBusy:    make(chan struct{}, 1),
			recordsBusy: make(chan struct{}, 1),
			records:     map[string]recordList{},
		}
	})
}

// snapshotFor returns the locks below a viewer's prefixes, and the members as they answer the viewer's login.
func (c *Console) snapshotFor(v *viewer) (*snapshot, error) {
	shared, err := c.cacheFor(v.prefixes).get(v.Context(), v.stream)
	if err != nil {
		return nil, err
	}
	own, err := c.latestSurvey(v.Context(), shared.outage, v.stream)
	if err != nil {
		return nil, err
	}

	s := *shared
	s.members = own.members
	s.surveyed = own.at
	return &s, nil
}

// get returns the latest snapshot, after refreshing it with the credentials in ctx if it is due.
// During an outage, the snapshot keeps the locks as they were last read. If the credentials are refused, nothing is cached.
func (c *cache) get(ctx context.Context, stream bool) (*snapshot, error) {
	// During an outage, a refresh blocks until its request times out. So a page that is being loaded gets the
	// old snapshot and leaves the refresh to its stream, unless a quick probe shows that the outage is over.
	if s := c.latest.Load(); !stream && s != nil && s.outage && time.Since(s.at) < maxAge {
		if time.Now().Before(s.expires) || !c.console.canList(ctx, c.prefixes[0]) {
			return s, nil
		}
	}

	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	var s snapshot
	latest := c.latest.Load()
	if latest != nil {
		s = *latest
	}
	if time.Now().Before(s.expires) {
		return latest, nil
	}

	if err := c.updateLocks(ctx, &s); err != nil {
		return nil, err
	}
	if ctx.Err() != nil { // the viewer has left, so failures say nothing about the cluster
		return nil, ctx.Err()
	}

	c.latest.Store(&s)
	return &s, nil
}

// updateLocks reads the locks into s, or marks s as an outage. The only error is a refusal.
func (c *cache) updateLocks(ctx context.Context, s *snapshot) error {
	s.at = time.Now()
	age := minAge
	switch locks, err := c.console.list(ctx, c.prefixes); {
	case err == nil:
		s.outage = false
		s.read = s.at
		s.setLocks(ctx, describe(ctx, c.console.core, locks))
		age = cacheAge(c.cost.measure(time.Since(s.at)))
	case auth.Refused(err):
		return err
	default:
		s.at = time.Now() // the failed attempt may have taken seconds
		s.beginOutage(ctx)
	}

	s.expires = time.Now().Add(age)
	return nil
}

// expireCaches makes the next page that could list a lock, or its job, read them again.
func (c *Console) expireCaches(ctx context.Context, name string) {
	for _, shared := range c.caches.values() {
		if covers(shared.prefixes, name) {
			shared.expire(ctx)
		}
	}
}

// expire marks the snapshot and the jobs as expired. It waits for reads that are in progress, because they may predate the break.
func (c *cache) expire(ctx context.Context) {
	if s := c.latest.Load(); s != nil && s.outage { // it is shown only as the last known state
		return
	}

	select {
	case c.busy <- struct{}{}:
		if s := c.latest.Load(); s != nil {
			expired := *s
			expired.expires = time.Time{}
			c.latest.Store(&expired)
		}
		<-c.busy
	case <-ctx.Done():
	}

	select {
	case c.jobsBusy <- struct{}{}:
		c.jobs.expires = time.Time{}
		<-c.jobsBusy
	case <-ctx.Done():
	}
}
