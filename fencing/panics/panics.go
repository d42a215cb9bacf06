// Package panics keeps a panic in a background goroutine from ending the process.
//
// The HTTP API, the console and the metrics run inside a member, and read what any user
// has stored. A panic on such input would end each member in turn. net/http recovers only
// the goroutine of a request, so the goroutines that work for requests use [Catch].
package panics

import (
	"fmt"
	"runtime/debug"
)

// Error is a panic that was recovered.
type Error struct {
	Value any    // the argument of panic
	Stack []byte // of the goroutine that panicked first
}

// Error returns the panic's value, without the stack.
func (e *Error) Error() string {
	return fmt.Sprintf("internal error, please report it: panic: %v", e.Value)
}

// Catch calls f and returns its error, or an [*Error] if f panics. A goroutine can pass
// that on to the one that waits for it, which panics with it: the first stack is kept.
func Catch(f func() error) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case *Error:
			err = p
		default:
			err = &Error{Value: p, Stack: debug.Stack()}
		}
	}()
	return f()
}
