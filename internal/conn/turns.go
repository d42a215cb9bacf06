package conn

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/metadata"
)

// A gateway's callers share one connection, with its streams and its slots for writes. So that a burst of one
// caller does not use them up, each caller waits for them in lines of its own. Callers differ in the metadata of
// their requests, which has their login. A request without metadata is the client's own, and takes no turn.

// maxRequests is how many requests of one caller are under way, and as many renewals. It is half of the
// writes that may always be pending at a member, so one caller's burst does not make that refuse others.
const maxRequests = 128

// These name the lines of a caller, besides one for each Class.
const (
	requestLine = "requests"
	renewalLine = "renewals"
)

// turns has the lines that are in use. The zero value is empty.
type turns struct {
	mu    sync.Mutex
	lines map[string]*line
}

type line struct {
	places *semaphore.Weighted
	length int // those that have a place, or wait for one
}

// awaitTurn waits until the caller may send another request. It fails only if ctx ends.
func (c *Conn) awaitTurn(ctx context.Context) (leave func(), err error) {
	if ctx.Value(withoutBudgetKey{}) != nil {
		return c.turns.enter(ctx, renewalLine, maxRequests)
	}
	return c.turns.enter(ctx, requestLine, maxRequests)
}

// enter waits for one of the places in the caller's line of this name.
func (t *turns) enter(ctx context.Context, name string, places int64) (leave func(), err error) {
	caller, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		return func() {}, nil
	}
	key := fmt.Sprint(name, caller)
	t.mu.Lock()
	if t.lines == nil {
		t.lines = map[string]*line{}
	}
	l := t.lines[key]
	if l == nil {
		l = &line{places: semaphore.NewWeighted(places)}
		t.lines[key] = l
	}
	l.length++
	t.mu.Unlock()

	forget := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		l.length--
		if l.length == 0 {
			delete(t.lines, key)
		}
	}
	if err := l.places.Acquire(ctx, 1); err != nil {
		forget()
		return nil, err
	}
	return func() {
		l.places.Release(1)
		forget()
	}, nil
}
