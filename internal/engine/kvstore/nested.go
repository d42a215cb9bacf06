package kvstore

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
)

// ErrNestedUpdate means that an update was started from within another update's function. The inner update
// has done nothing.
var ErrNestedUpdate = errors.New("updates cannot be nested")

// CheckNotNested returns [ErrNestedUpdate] if it is called from an update's function: either in that
// function's goroutine, with any context, or in another goroutine, with a context from [NewContext].
func CheckNotNested(ctx context.Context) error {
	if outer, ok := ctx.Value(updateKey{}).(*Txs); (ok && !outer.ended()) || calledByUpdate() {
		return fmt.Errorf("%w: the inner one would commit on its own, even if the outer one fails or runs again; "+
			"use UpdateAll to change the records of several locks together", ErrNestedUpdate)
	}
	return nil
}

// IsUpdating reports whether ctx belongs to an update of the lock that is still running.
func IsUpdating(ctx context.Context, lock string) bool {
	txs, ok := ctx.Value(updateKey{}).(*Txs)
	return ok && !txs.ended() && slices.Contains(txs.locks, lock)
}

type updateKey struct{}

// NewContext returns the context for an update's function.
func NewContext(ctx context.Context, txs *Txs) context.Context {
	return context.WithValue(ctx, updateKey{}, txs)
}

// call calls an update's function, and marks the stack while that function runs. A mark in the context is not
// enough, because the function may ignore its own context, and start another update with its caller's.
//
//go:noinline
func call(fn func(*Txs) error, txs *Txs) error { return fn(txs) }

// callFrame is the program counter that identifies call in a stack trace.
var callFrame = func() uintptr {
	var caller [1]uintptr
	_ = call(func(*Txs) error {
		runtime.Callers(2, caller[:])
		return nil
	}, nil)
	return caller[0]
}()

// calledByUpdate reports whether this goroutine runs the function of an update.
func calledByUpdate() bool {
	var frames [64]uintptr
	for skip := 0; ; skip += len(frames) {
		n := runtime.Callers(skip, frames[:])
		if found := slices.Contains(frames[:n], callFrame); found || n < len(frames) {
			return found
		}
	}
}
