package work

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// grace is how long, in total, a task still waits for its caller after being asked to stop. It lets
// a healthy caller finish its request and read the response.
const grace = time.Second

// ErrCutOff is the error of reading from or writing to a caller whose grace period is over.
var ErrCutOff = errors.New("the caller is cut off: it has left or been overtaken, and has not finished its request in time")

// Caller limits how long a task waits for the other end of its request, so that a paused
// holder cannot block its successors. It is safe for concurrent use.
//
// gRPC has no way to interrupt a blocked call, and most middleware hides net/http's deadlines. So
// each operation runs in its own goroutine, which the handler can abandon.
type Caller struct {
	stop     <-chan struct{} // nil if this process holds no guard
	waited   atomic.Int64    // nanoseconds since stop was closed
	cutOff   atomic.Bool
	released atomic.Bool
	running  sync.RWMutex // each operation holds it for reading
}

// NewCaller returns the caller of the work that held belongs to.
func NewCaller(held context.Context) *Caller {
	if task := From(held); task != nil {
		return &Caller{stop: task.Stop.Done()}
	}
	return &Caller{}
}

// Limited reports whether the caller can be cut off, or has been.
func (c *Caller) Limited() bool { return (c.stop != nil && !c.released.Load()) || c.CutOff() }

// Release lifts the limit when the task ends, because the task no longer holds the guard.
func (c *Caller) Release() { c.released.Store(true) }

// Do runs op, which reads from the caller or writes to it. If it returns ErrCutOff, op may still
// be running, and no later op is started.
func (c *Caller) Do(op func() error) error {
	if !c.Limited() {
		return op()
	}
	if c.CutOff() {
		return ErrCutOff
	}

	var err error
	panicked := make(chan any, 1) // receives nil if op has returned
	c.running.RLock()
	go func() {
		defer c.running.RUnlock()
		defer func() { panicked <- recover() }()
		err = op()
	}()

	var value any
	select {
	case value = <-panicked:
	case <-c.stop:
		start := time.Now()
		select {
		case value = <-panicked:
			c.waited.Add(int64(time.Since(start)))
		case <-time.After(grace - time.Duration(c.waited.Load())):
			c.cutOff.Store(true)
			return ErrCutOff
		}
	}

	if value != nil {
		panic(value)
	}
	return err
}

// CutOff reports whether Do has returned ErrCutOff.
func (c *Caller) CutOff() bool { return c.cutOff.Load() }

// Wait waits for the operations that Do has abandoned.
func (c *Caller) Wait() {
	c.running.Lock()
	defer c.running.Unlock()
}
