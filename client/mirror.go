package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// mirror follows all queues under a prefix and reports their changes.
//
// The goroutine that calls follow does all the work, and may be held up by whoever takes
// the events. One more for each watch only moves etcd's events into a bounded backlog.
//
// One watch covers the whole prefix, so that events come in the order of their revisions. But
// the user of the prefix "a/" may not read the keys of the lock "a", which are in the middle of
// it. For such a user there is a watch for each part, with a revision of its own. A queue is
// always within one part.
type mirror struct {
	client *Client
	prefix string
	parts  []watchedRange

	mu      sync.Mutex // for writes to queues, and for reads by other goroutines
	queues  queue.Table
	changed chan struct{} // receives a value after changes; buffered; nil if nothing reads it
}

// watchedRange is the range of one watch.
type watchedRange struct {
	keys.Range
	revision int64 // up to which its queues are known
}

// errLeft means that the caller has left the loop over the events.
var errLeft = errors.New("left")

// start reads the queues, and so fixes the revision from which follow continues.
func (m *mirror) start(ctx context.Context) error {
	m.parts = []watchedRange{{Range: keys.PrefixRange(m.client.space.Locks(m.prefix))}}
	return m.read(ctx, nil)
}

// follow follows the queues after start, until ctx ends, the cluster refuses, or yield returns
// false or falls behind. yield may be nil.
func (m *mirror) follow(ctx context.Context, yield func(Event) bool) error {
	for {
		err := m.watchOnce(ctx, yield)
		switch {
		case errors.Is(err, rpctypes.ErrCompacted), errors.Is(err, ErrFellBehind) && yield == nil:
			err = m.read(ctx, yield)
		case errors.Is(err, ErrFellBehind):
			return err
		case err.Error() == rpctypes.ErrGRPCPermissionDenied.Error():
			err = m.client.CheckRead(ctx, m.prefix) // some watch on the stream was refused: was it this one?
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errLeft), errors.Is(err, rpctypes.ErrPermissionDenied):
			return err
		}
		outcome.Pause(ctx, watchPause)
	}
}

// splitIfDenied splits the watch if the user may not read the whole prefix. It asks first,
// because a watch that is refused ends others on its stream.
func (m *mirror) splitIfDenied(ctx context.Context) error {
	ranges := m.client.space.LockRanges(m.prefix)
	if len(m.parts) > 1 || len(ranges) < 2 {
		return nil
	}
	whole := m.parts[0]
	if err := m.client.checkRead(ctx, whole.Range); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return err
	}
	m.parts = nil
	for _, r := range ranges {
		m.parts = append(m.parts, watchedRange{r, whole.revision})
	}
	return nil
}

// watchOnce follows the queues until a watch ends.
func (m *mirror) watchOnce(ctx context.Context, yield func(Event) bool) error {
	if err := m.splitIfDenied(ctx); err != nil {
		return err
	}
	c := m.client
	watching, stop := context.WithCancel(ctx)
	var filling sync.WaitGroup
	defer filling.Wait()
	defer stop()
	generation := c.members.Generation()
	pending := newBacklog()
	for _, part := range m.parts {
		watch := c.etcd.Watch(c.members.Stream(watching), part.From, clientv3.WithRange(part.To), clientv3.WithRev(part.revision+1))
		filling.Go(func() {
			switch err := pending.fill(watch); {
			case errors.Is(err, ErrFellBehind):
				stop()
			case !errors.Is(err, outcome.ErrWatchClosed):
				c.members.Failover(generation)
			}
		})
	}
	for {
		changes, err := pending.take()
		if err != nil {
			return err
		}
		events := m.apply(changes)
		if yield == nil {
			continue
		}
		c.explainEnds(ctx, events, c.sealsIn(changes), false)
		if err := report(ctx, events, yield); err != nil {
			return err
		}
	}
}

// apply applies changes of keys, and returns what they mean.
func (m *mirror) apply(changes []*clientv3.Event) (events []Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range changes {
		key := string(e.Kv.Key)
		// Do not use the revision of a response: a watch that catches up sends its events
		// in several, each with the revision of the whole.
		part := slices.IndexFunc(m.parts, func(p watchedRange) bool { return key < p.To })
		m.parts[part].revision = e.Kv.ModRevision
		lock, ok := m.client.space.LockOf(key)
		switch {
		case !ok, !strings.HasPrefix(lock, m.prefix): // the claims of lock "a" begin with "a/", too
		case e.Type == clientv3.EventTypePut:
			events = m.update(events, lock, nil, []Claim{abridgedClaim(lock, e.Kv)}, e.Kv.ModRevision)
		default:
			events = m.update(events, lock, []string{key}, nil, e.Kv.ModRevision)
		}
	}
	m.notify()
	return events
}

// read replaces all queues by their current state, and reports the differences if yield is
// not nil.
func (m *mirror) read(ctx context.Context, yield func(Event) bool) error {
	now := map[string][]Claim{}
	revision, err := m.client.eachLock(ctx, m.prefix, "", func(info LockInfo, _ error) bool {
		now[info.Name] = append(info.Holders, info.Waiters...)
		return true
	})
	if err != nil {
		return err
	}
	for i := range m.parts {
		m.parts[i].revision = revision
	}
	events := m.replace(now, revision, yield != nil)
	if yield == nil {
		return nil
	}
	m.client.explainEnds(ctx, events, nil, true)
	return report(ctx, events, yield)
}

// replace replaces all queues. If differences is set, it returns them, in the order of the
// locks' names.
func (m *mirror) replace(now map[string][]Claim, revision int64, differences bool) (events []Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for lock := range m.queues.Locks() {
		if _, still := now[lock]; !still {
			now[lock] = nil
		}
	}
	for _, lock := range slices.Sorted(maps.Keys(now)) {
		tokens := map[string]fencing.Token{}
		for _, c := range now[lock] {
			tokens[c.Key] = c.Token
		}
		var gone []string
		for _, c := range m.queues.Claims(lock) {
			if tokens[c.Key] != c.Token {
				gone = append(gone, c.Key)
			}
		}
		events = m.update(events, lock, gone, now[lock], revision)
		if !differences {
			events = events[:0]
		}
	}
	m.notify()
	return events
}

// update removes and puts claims of one lock, and appends what that means to events. Claims
// that are gone count as Released or Withdrawn; see explainEnds. The caller holds m.mu.
func (m *mirror) update(events []Event, lock string, gone []string, put []Claim, revision int64) []Event {
	for _, key := range gone {
		switch c, held, ok := m.queues.Remove(key); {
		case held:
			events = append(events, Event{Released, c, revision})
		case ok:
			events = append(events, Event{Withdrawn, c, revision})
		}
	}
	var added []Claim
	for _, c := range put {
		if m.queues.Put(c) {
			added = append(added, c)
		}
	}
	for _, c := range m.queues.Grant(lock) {
		events = append(events, Event{Acquired, c, revision})
	}
	for _, c := range added {
		if !m.queues.Holds(c.Key) {
			events = append(events, Event{Waiting, c, revision})
		}
	}
	return events
}

func (m *mirror) notify() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// report passes events to yield. It always returns an error if it leaves some out.
func report(ctx context.Context, events []Event, yield func(Event) bool) error {
	for _, e := range events {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !yield(e) {
			return errLeft
		}
	}
	return nil
}
