package sqlfence

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A goroutine that gives up frees the guards that it has taken, and no others.
func TestWaiterThatGivesUpFreesItsGuards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w waiters
		a, b := fencing.Sequencer{Lock: "a", Token: 1}, fencing.Sequencer{Lock: "b", Token: 2}
		try := func(what string, timeout time.Duration, want error, seqs ...fencing.Sequencer) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			release, err := w.acquire(ctx, sqlPool{}, seqs)
			if !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", what, err, want)
			}
			if err == nil {
				release()
			}
		}

		release, err := w.acquire(t.Context(), sqlPool{}, []fencing.Sequencer{b})
		require.NoError(t, err)
		go try("both guards", time.Second, context.DeadlineExceeded, a, b)
		synctest.Wait()

		try("the guard that the waiter had taken", time.Minute, nil, a)
		try("the guard that it waited for", time.Minute, context.DeadlineExceeded, b)

		release()
		w.waiting.Range(func(key, _ any) bool {
			t.Errorf("got an entry for %v in the end, want none", key)
			return true
		})
	})
}

// brokenPool opens no transaction. It fails with err, or waits for the end of the context if that is nil.
type brokenPool struct {
	querier
	err error
}

func (p brokenPool) open(ctx context.Context, _ Config) (*transaction, error) {
	if p.err != nil {
		return nil, p.err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// However a wait at the fence fails, the holder's next transaction gets its turn.
func TestFailedBeginFreesItsGuards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seqs := []fencing.Sequencer{{Lock: "a", Token: 1}}
		for _, failure := range []error{nil, io.ErrUnexpectedEOF, fencing.ErrStale, errLost} {
			var f Fence
			db := brokenPool{err: failure}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, err := f.begin(ctx, db, seqs, true)
			cancel()

			if _, taken := f.waiters.waiting.Load(waiterKey{db, seqs[0]}); taken {
				t.Errorf("after %q: got a guard that is still taken, want it free", err)
			}
		}
	})
}
