package gateway

import (
	"context"

	"github.com/fencelock/fencelock/client"
)

const (
	maxLag    = 4 << 20  // bytes by which a reader may fall behind: about 30,000 events
	maxQueued = 16 << 20 // bytes of memory for the queues of all readers
	chunkSize = 32 << 10 // bytes that a reader takes at a time, plus the rest of the last event

	eventSize = 32 // bytes of memory for an event, besides its text
	entrySize = 8  // and for each queue that it is in
)

// fellBehind is the last event for a reader that has missed some.
var fellBehind = &Failed{"the reader fell behind and has missed events: reconnect, and read faster or use a longer prefix"}

// event is encoded once, and shared by the queues of all readers that want it.
type event struct {
	text   []byte
	queues int // in how many it is; under feeds.mu
}

// reader is one caller's queue of events. A feed never waits for it. It has only events of its own
// prefix, so those of others do not count against it.
type reader struct {
	feed        *feed
	prefix      string
	credentials context.Context // the caller's
	ready       chan struct{}   // receives a value when there is something for next; buffered
	chunk       []byte          // a copy, so that a blocked write does not keep events

	// The other fields are under feeds.mu.
	queue   []*event
	lag     int     // bytes of text in the queue
	failure *Failed // why no more events will come
}

// publish adds an event to the queues of the readers whose prefixes its lock's name begins with. It
// drops those that are too far behind, and then, while all queues take too much memory, the one that
// is furthest behind.
func (s *feeds) publish(f *feed, e client.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var shared *event
	for n := len(f.prefix); n <= len(e.Claim.Lock); n++ {
		for r := range f.readers[e.Claim.Lock[:n]] {
			if r.lag > maxLag {
				s.drop(r, fellBehind)
			}
			if r.failure != nil {
				continue
			}
			if shared == nil {
				change := Change{string(e.Kind), e.Claim.Lock, e.Claim.Token, e.Claim.Owner, e.Break}
				shared = &event{text: appendEvent(nil, e.Revision, "change", change)}
				s.queued += eventSize + cap(shared.text)
			}
			shared.queues++
			s.queued += entrySize
			r.queue = append(r.queue, shared)
			r.lag += len(shared.text)
			r.wake()
		}
	}
	for s.queued > s.maxQueued {
		var slowest *reader
		for r := range s.readers {
			if slowest == nil || r.lag > slowest.lag {
				slowest = r
			}
		}
		s.drop(slowest, fellBehind)
	}
}

// dequeue removes the first n events from a reader's queue. The caller holds s.mu.
func (s *feeds) dequeue(r *reader, n int) {
	for _, e := range r.queue[:n] {
		r.lag -= len(e.text)
		s.queued -= entrySize
		e.queues--
		if e.queues == 0 {
			s.queued -= eventSize + cap(e.text)
		}
	}
	clear(r.queue[:n])
	r.queue = r.queue[n:]
	if len(r.queue) == 0 {
		r.queue = nil
	}
}

// drop ends a reader's stream without the events in its queue. The caller holds s.mu.
func (s *feeds) drop(r *reader, why *Failed) {
	s.dequeue(r, len(r.queue))
	r.end(why)
}

// end ends a reader's stream after the events in its queue. The caller holds feeds.mu.
func (r *reader) end(why *Failed) {
	if r.failure == nil {
		r.failure = why
	}
	r.wake()
}

func (r *reader) wake() {
	select {
	case r.ready <- struct{}{}:
	default:
	}
}

// next returns a reader's next events, which are valid until the next call, and whether more are
// in its queue. If there are no events and none will come, next returns why.
func (s *feeds) next(r *reader) (events []byte, more bool, failure *Failed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(r.queue) == 0 {
		return nil, false, r.failure
	}
	r.chunk = r.chunk[:0]
	n := 0
	for n < len(r.queue) && len(r.chunk) < chunkSize {
		r.chunk = append(r.chunk, r.queue[n].text...)
		n++
	}
	s.dequeue(r, n)
	return r.chunk, len(r.queue) > 0, nil
}
