package gate

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// The requests of a stream share a context. It ends with the stream, or with the outer context under which they began.
func TestReusableContext(t *testing.T) {
	stream, endStream := context.WithCancel(t.Context())
	reusable := ReusableContext(stream)
	oldTerm, endOldTerm := context.WithCancel(t.Context())

	first, done := withCancelOn(reusable, oldTerm)
	second, _ := withCancelOn(reusable, oldTerm)
	done()
	if second != first || second.Err() != nil {
		t.Fatalf("got the same context: %t, with the error %v; want one that outlasts a request", second == first, second.Err())
	}

	later, _ := withCancelOn(reusable, t.Context())
	endOldTerm()
	<-second.Done()
	if later.Err() != nil {
		t.Errorf("a request of the next term: got %v, want that it goes on", later.Err())
	}

	endStream()
	<-later.Done()
}

// countingContext never ends, and counts the functions that wait for its end.
type countingContext struct {
	context.Context
	done    chan struct{}
	waiting atomic.Int64
}

func (c *countingContext) Done() <-chan struct{} { return c.done }

func (c *countingContext) AfterFunc(func()) (stop func() bool) {
	c.waiting.Add(1)
	return func() bool {
		c.waiting.Add(-1)
		return true
	}
}

// The gate's own contexts may last for months, so they must not collect anything for each request or stream.
func TestOuterContextForgetsEndedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outer := &countingContext{Context: context.Background(), done: make(chan struct{})}
		stream, endStream := context.WithCancel(t.Context())
		_, endRequest := withCancelOn(t.Context(), outer)
		_, _ = withCancelOn(ReusableContext(stream), outer)
		before := outer.waiting.Load()

		endRequest()
		endStream()
		synctest.Wait()
		if after := outer.waiting.Load(); before != 2 || after != 0 {
			t.Errorf("got %d and then %d waiting functions, want 2 and then 0", before, after)
		}
	})
}
