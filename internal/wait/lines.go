package wait

import (
	"context"
	"sync"
)

// Lines is a set of semaphores, each of which exists while somebody uses it. The zero Lines is ready to use.
//
// It makes callers take turns for something that they share. If each has to pass a line of its own first,
// its burst waits behind itself, and delays the others by no more than the places in that line.
type Lines struct {
	mu    sync.Mutex
	lines map[string]*line
}

type line struct {
	places chan struct{} // has an element for each place that is taken
	length int           // those that have a place, or wait for one
}

// Enter waits for a place in the line of this name, first come, first served. All who enter a line must
// give the same number of places. It fails only if ctx ends.
func (ls *Lines) Enter(ctx context.Context, name string, places int) (leave func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ls.mu.Lock()
	if ls.lines == nil {
		ls.lines = map[string]*line{}
	}
	l := ls.lines[name]
	if l == nil {
		l = &line{places: make(chan struct{}, places)}
		ls.lines[name] = l
	}
	l.length++
	ls.mu.Unlock()

	forget := func() {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		l.length--
		if l.length == 0 {
			delete(ls.lines, name)
		}
	}
	select {
	case l.places <- struct{}{}:
		return func() {
			<-l.places
			forget()
		}, nil
	case <-ctx.Done():
		forget()
		return nil, ctx.Err()
	}
}
