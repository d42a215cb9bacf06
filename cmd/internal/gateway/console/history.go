package console

import (
	"context"
	"maps"
	"runtime/debug"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
)

// maxTenures is how many past holders a history keeps, of all its locks together.
const maxTenures = 5000

// history is what a watcher has seen. Its times are those at which the events arrived.
type history struct {
	since   time.Time             // nothing is known about earlier times
	granted map[claimID]time.Time // of the claims that hold their locks
	ended   []tenure              // the oldest first; elements are never changed, so copies can share them
}

type claimID struct {
	lock  string
	token fencing.Token
}

// tenure is the time for which a claim held its lock.
type tenure struct {
	claimID
	owner                   string
	claimed, granted, ended time.Time
	how                     client.EventKind // Released, Lost or Broken
}

// grantTime returns when a holder got its lock if that was seen, and otherwise when it claimed it.
func (h *history) grantTime(c diagnose.Claim) time.Time {
	if at, ok := h.granted[claimID{c.Lock, c.Token}]; ok {
		return at
	}
	return c.Since
}

// watcher builds a history from the events of locks. Semaphores have no events.
type watcher struct {
	running context.Context // ends with the first watch that fails
	stop    context.CancelFunc

	mu   sync.Mutex
	seen history
}

// watch starts a watcher, which runs until ctx ends, a watch fails, or the console is closed.
func (c *Console) watch(ctx context.Context, prefixes []string) (*watcher, error) {
	w := &watcher{seen: history{since: time.Now(), granted: map[claimID]time.Time{}}}
	w.running, w.stop = context.WithCancel(ctx)
	for _, prefix := range prefixes {
		events, err := c.client.StartWatch(w.running, prefix)
		if err != nil {
			w.stop()
			return nil, err
		}
		c.watches.Go(func() {
			defer w.stop()
			defer c.logPanic()
			for e, err := range events {
				if err != nil {
					return // the next snapshot starts a new watcher
				}
				w.record(e, time.Now())
			}
		})
	}
	return w, nil
}

// logPanic must be deferred. It keeps a panic on some user's input from ending the member.
func (c *Console) logPanic() {
	if value := recover(); value != nil && c.config.Client.Logger != nil {
		c.config.Client.Logger.Error("panic in the console", "panic", value, "stack", string(debug.Stack()))
	}
}

func (w *watcher) stopped() bool { return w.running.Err() != nil }

// history returns a copy of what has been seen so far.
func (w *watcher) history() history {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := w.seen
	h.granted = maps.Clone(h.granted)
	return h
}

func (w *watcher) record(e client.Event, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := &w.seen
	id := claimID{e.Claim.Lock, e.Claim.Token}
	switch {
	case e.Kind == client.Acquired:
		h.granted[id] = now
	case e.Held:
		claim := diagnose.ClaimOf(e.Claim)
		h.ended = append(h.ended, tenure{id, owner(claim), claim.Since, h.grantTime(claim), now, e.Kind})
		delete(h.granted, id)
	}
	if len(h.ended) > maxTenures {
		h.since = h.ended[0].ended
		h.ended = h.ended[1:]
	}
}
