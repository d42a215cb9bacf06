package work

import (
	"context"
	"testing"
)

// watched is a context that never ends, and counts the functions that wait for its end.
type watched struct {
	context.Context
	done    chan struct{}
	waiting int
}

func (w *watched) Done() <-chan struct{} { return w.done }

// AfterFunc is called by package context for each child, and for each [context.AfterFunc].
func (w *watched) AfterFunc(func()) (stop func() bool) {
	w.waiting++
	return func() bool {
		w.waiting--
		return true
	}
}

// A holder may do millions of tasks before it is overtaken, so its contexts must not keep those that have ended.
func TestEndedTaskIsForgotten(t *testing.T) {
	lasting := &watched{Context: context.Background(), done: make(chan struct{})}
	outer := context.WithValue(lasting, taskKey{}, &Task{Stop: lasting})
	_, _, end := Start(outer, lasting)
	_, endRead := ForRead(lasting, outer)
	if lasting.waiting == 0 {
		t.Fatal("got nothing that waits for the context, want the running tasks")
	}

	end()
	endRead()
	if lasting.waiting != 0 {
		t.Errorf("got %d functions that wait for the context, want none", lasting.waiting)
	}
}
