package memfence

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// guard is the state of one guard. Its methods must be called with Fence.mu held.
type guard struct {
	highest fencing.Token // never decreases
	current int           // the number of running tasks with the highest token
	older   int           // the number of running tasks with lower tokens
	freed   chan struct{} // closed when older reaches zero
	settled time.Time     // when the last task with an unknown outcome stops counting as running

	overtaken context.Context // ends when highest rises
	overtake  context.CancelFunc
}

func newGuard() *guard {
	g := &guard{}
	g.overtaken, g.overtake = context.WithCancel(context.Background())
	return g
}

// raise makes token the highest, so that all running work becomes older work.
func (g *guard) raise(token fencing.Token) {
	g.overtake()
	g.overtaken, g.overtake = context.WithCancel(context.Background())
	if g.current > 0 && g.older == 0 {
		g.freed = make(chan struct{})
	}
	g.older += g.current
	g.current = 0
	g.highest = token
}

// remove ends a task that has worked under token.
func (g *guard) remove(token fencing.Token) {
	if token == g.highest {
		g.current--
		return
	}
	g.older--
	if g.older == 0 {
		close(g.freed)
	}
}
