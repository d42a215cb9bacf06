// Package block keeps one rule: the function that runs under a lock contains its transactions.
//
// A transaction that outlives the function may still fail or be evicted by the next holder, after the
// function has reported success, and after Once has recorded it. The client knows when the function
// returns, and a fence knows the transaction. Neither imports the other, so they meet in the context.
package block

import (
	"context"
	"errors"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// Abort rolls a transaction back, and returns an error that says so. If the transaction has
// already ended, it does nothing and returns nil.
type Abort func() error

// block is one call of a function under a lock. Its key in a context is the lock's sequencer.
type block struct {
	mu     sync.Mutex
	latest map[string]Abort // by database
}

type key fencing.Sequencer

// Run calls fn as the holder of seq. When fn returns or panics, Run aborts the transactions that have
// joined it and are still open. It returns fn's error, joined with theirs.
func Run(ctx context.Context, seq fencing.Sequencer, fn func(context.Context) error) (err error) {
	b := new(block)
	defer func() {
		if open := b.end(); open != nil {
			err = errors.Join(err, open)
		}
	}()
	return fn(context.WithValue(ctx, key(seq), b))
}

// Join notes that a transaction has passed the fence of seq in a database, if ctx is that of a [Run].
// Transactions take turns at a fence, so this one replaces the one before, and a function that runs
// for days does not collect them.
func Join(ctx context.Context, seq fencing.Sequencer, database string, abort Abort) {
	b, ok := ctx.Value(key(seq)).(*block)
	if !ok {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.latest == nil {
		b.latest = map[string]Abort{}
	}
	b.latest[database] = abort
}

func (b *block) end() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	var errs []error
	for _, abort := range b.latest {
		errs = append(errs, abort())
	}
	return errors.Join(errs...)
}
