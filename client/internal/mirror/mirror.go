// Package mirror follows all queues under a prefix and reports their changes.
//
// The goroutine that calls Follow does all the work, and may be held up by whoever takes
// the events. One more for each watch only moves etcd's events into a bounded backlog.
//
// One watch covers the whole prefix, so that events come in the order of their revisions. But
// the user of the prefix "a/" may not read the keys of the lock "a", which are in the middle of
// it. For such a user there is a watch for each part, with a revision of its own. A queue is
// always within one part.
package mirror

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/queue"
	"github.com/fencelock/fencelock/internal/wait"
)

// These are the kinds of events; see package client.
const (
	Waiting   = "waiting"
	Acquired  = "acquired"
	Released  = "released"
	Withdrawn = "withdrawn"
	Lost      = "lost"
	Broken    = "broken"
)

// Event is one change in a queue. Its fields are those of client.Event.
type Event struct {
	Kind     string
	Claim    keys.Claim
	Revision int64
	Held     bool
	Break    *keys.BreakValue
}

var (
	// ErrLeft means that the caller has left the loop over the events.
	ErrLeft = errors.New("left")

	// ErrFellBehind means that the caller has taken events more slowly than they came.
	ErrFellBehind = errors.New("the reader fell behind, and has missed events")
)

// Mirror is a copy of the queues under a prefix. It is not safe for concurrent use.
type Mirror struct {
	conn   *conn.Conn
	space  keys.Space
	prefix string
	parts  []watchedRange
	queues keys.Table
}

// watchedRange is the range of one watch.
type watchedRange struct {
	keys.Range
	revision int64 // up to which its queues are known
}

// New reads the queues, and so fixes the revision from which Follow continues.
func New(ctx context.Context, c *conn.Conn, space keys.Space, prefix string) (*Mirror, error) {
	m := &Mirror{conn: c, space: space, prefix: prefix}
	m.parts = []watchedRange{{Range: keys.PrefixRange(space.Locks(prefix))}}
	return m, m.read(ctx, nil)
}

// Follow follows the queues until ctx ends, the cluster refuses, or yield returns false or falls behind.
func (m *Mirror) Follow(ctx context.Context, yield func(Event) bool) error {
	var backoff wait.Backoff
	for {
		err := m.watchOnce(ctx, yield)
		switch {
		case errors.Is(err, rpctypes.ErrCompacted):
			err = m.read(ctx, yield)
		case errors.Is(err, ErrFellBehind):
			return err
		case err.Error() == rpctypes.ErrGRPCPermissionDenied.Error():
			// Some watch on the stream was refused. Was it this one?
			err = m.conn.CheckRead(ctx, m.space.LockRanges(m.prefix)...)
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, ErrLeft), errors.Is(err, rpctypes.ErrPermissionDenied), errors.Is(err, rpctypes.ErrAuthFailed):
			return err
		}
		backoff.Sleep(ctx)
	}
}

// splitIfDenied splits the watch if the user may not read the whole prefix. It asks first,
// because a watch that is refused ends others on its stream.
func (m *Mirror) splitIfDenied(ctx context.Context) error {
	ranges := m.space.LockRanges(m.prefix)
	if len(m.parts) > 1 || len(ranges) < 2 {
		return nil
	}
	whole := m.parts[0]
	if err := m.conn.CheckRead(ctx, whole.Range); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return err
	}
	m.parts = nil
	for _, r := range ranges {
		m.parts = append(m.parts, watchedRange{r, whole.revision})
	}
	return nil
}

// watchOnce follows the queues until a watch ends.
func (m *Mirror) watchOnce(ctx context.Context, yield func(Event) bool) error {
	if err := m.splitIfDenied(ctx); err != nil {
		return err
	}
	watching, stop := context.WithCancel(ctx)
	var filling sync.WaitGroup
	defer filling.Wait()
	defer stop()
	generation := m.conn.Generation()
	pending := newBacklog()
	for _, part := range m.parts {
		watch := m.conn.Etcd.Watch(m.conn.Stream(watching), part.From, clientv3.WithRange(part.To), clientv3.WithRev(part.revision+1))
		filling.Go(func() {
			switch err := pending.fill(watch); {
			case errors.Is(err, ErrFellBehind):
				stop()
			case !errors.Is(err, conn.ErrWatchClosed):
				m.conn.Failover(generation)
			}
		})
	}
	for {
		changes, err := pending.take()
		if err != nil {
			return err
		}
		events := m.apply(changes)
		m.explainBreaks(events, changes)
		m.explainEnds(ctx, events, m.sealsIn(changes), false)
		if err := report(ctx, events, yield); err != nil {
			return err
		}
	}
}

// apply applies changes of keys, and returns what they mean.
func (m *Mirror) apply(changes []*clientv3.Event) (events []Event) {
	for _, e := range changes {
		key := string(e.Kv.Key)
		// Do not use the revision of a response: a watch that catches up sends its events
		// in several, each with the revision of the whole.
		part := slices.IndexFunc(m.parts, func(p watchedRange) bool { return key < p.To })
		m.parts[part].revision = e.Kv.ModRevision
		lock, ok := m.space.LockOf(key)
		switch {
		case !ok, !strings.HasPrefix(lock, m.prefix): // the claims of lock "a" begin with "a/", too
		case e.Type == clientv3.EventTypePut:
			events = m.update(events, lock, nil, []keys.Claim{queue.DecodeAbridged(lock, e.Kv)}, e.Kv.ModRevision)
		default:
			events = m.update(events, lock, []string{key}, nil, e.Kv.ModRevision)
		}
	}
	return events
}

// read replaces all queues by their current state, and reports the differences if yield is
// not nil.
func (m *Mirror) read(ctx context.Context, yield func(Event) bool) error {
	now := map[string][]keys.Claim{}
	revision, err := queue.Scan(ctx, m.conn, m.space, m.prefix, "", func(claims []keys.Claim, _ int64) bool {
		now[claims[0].Lock] = claims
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
	m.explainEnds(ctx, events, nil, true)
	return report(ctx, events, yield)
}

// replace replaces all queues. If differences is set, it returns them, in the order of the
// locks' names.
func (m *Mirror) replace(now map[string][]keys.Claim, revision int64, differences bool) (events []Event) {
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
	return events
}

// update removes and puts claims of one lock, and appends what that means to events. Claims
// that are gone count as Released or Withdrawn; see explainEnds.
func (m *Mirror) update(events []Event, lock string, gone []string, put []keys.Claim, revision int64) []Event {
	for _, key := range gone {
		switch c, held, ok := m.queues.Remove(key); {
		case held:
			events = append(events, Event{Kind: Released, Claim: c, Revision: revision, Held: true})
		case ok:
			events = append(events, Event{Kind: Withdrawn, Claim: c, Revision: revision})
		}
	}
	var added []keys.Claim
	for _, c := range put {
		if m.queues.Put(c) {
			added = append(added, c)
		}
	}
	for _, c := range m.queues.Grant(lock, keys.Rule{}) {
		events = append(events, Event{Kind: Acquired, Claim: c, Revision: revision})
	}
	for _, c := range added {
		if !m.queues.Holds(c.Key) {
			events = append(events, Event{Kind: Waiting, Claim: c, Revision: revision})
		}
	}
	return events
}

// report passes events to yield. It always returns an error if it leaves some out.
func report(ctx context.Context, events []Event, yield func(Event) bool) error {
	for _, e := range events {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !yield(e) {
			return ErrLeft
		}
	}
	return nil
}
