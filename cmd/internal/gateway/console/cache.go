package console

import (
	"context"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
)

const (
	// A snapshot is reused for ageFactor times as long as it took to read, so that the console
	// takes a small share of the member's time however many locks there are.
	ageFactor = 20
	minAge    = time.Second
	maxAge    = 20 * time.Second // script.js considers a page lost after 40 s

	idleTimeout = time.Minute // a cache is dropped this long after its last use
)

// cache has the latest snapshot for all viewers who may read the same prefixes.
type cache struct {
	console  *Console
	prefixes []string
	idle     *time.Timer // drops the cache

	credentials *auth.Renewable // of the last viewer who took a snapshot; for the watches
	alive       context.Context // has those credentials, and ends when the cache is dropped

	busy    chan struct{} // a mutex for the fields below that can be waited for with a context
	latest  *snapshot
	watcher *watcher
}

// cacheFor returns the cache for a set of prefixes, and postpones its end.
func (c *Console) cacheFor(prefixes []string) *cache {
	key := fmt.Sprintf("%q", prefixes)
	c.mu.Lock()
	defer c.mu.Unlock()
	if known := c.caches[key]; known != nil && known.idle.Stop() {
		known.idle.Reset(idleTimeout)
		return known
	}
	credentials := auth.NewRenewable()
	alive, cancel := context.WithCancel(credentials)
	created := &cache{console: c, prefixes: prefixes, credentials: credentials, alive: alive, busy: make(chan struct{}, 1)}
	created.idle = time.AfterFunc(idleTimeout, func() {
		cancel()
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.caches[key] == created {
			delete(c.caches, key)
		}
	})
	c.caches[key] = created
	return created
}

// get returns the latest snapshot. If that has expired, it takes a new one with the credentials in
// ctx. During an outage, the new one has the locks as they were last read.
func (c *cache) get(ctx context.Context) (*snapshot, error) {
	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	var s snapshot
	if c.latest != nil {
		s = *c.latest
	}
	if time.Now().Before(s.expires) {
		return c.latest, nil
	}

	s.at = time.Now()
	err := c.refreshLocks(ctx, &s)
	if err != nil && (c.latest == nil || auth.Refused(err)) {
		return nil, err
	}
	age := min(max(ageFactor*time.Since(s.at), minAge), maxAge)
	s.outage = err != nil
	if s.outage {
		age = minAge
	}
	s.sampleCluster(ctx, c.console.admin)
	if ctx.Err() != nil { // the viewer has left, so failures say nothing about the cluster
		return nil, ctx.Err()
	}
	s.expires = time.Now().Add(age)
	c.latest = &s
	return c.latest, nil
}

// refreshLocks reads the locks and their history into s. It starts the watcher if none is running.
func (c *cache) refreshLocks(ctx context.Context, s *snapshot) error {
	locks, semaphores, err := c.console.list(ctx, c.prefixes)
	if err != nil {
		return err
	}
	c.credentials.Renew(ctx) // they have just worked
	if c.watcher == nil || c.watcher.stopped() {
		c.watcher, err = c.console.watch(c.alive, c.prefixes)
		if err != nil {
			return err
		}
	}
	s.read = s.at
	s.history = c.watcher.history()
	s.setLocks(ctx, describe(ctx, c.console.client, locks, semaphores))
	return nil
}
