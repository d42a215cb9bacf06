package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestGoroutinesOfAHolderDoNotConflict(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned

	const updates = 15
	var working sync.WaitGroup
	for i := range 4 {
		working.Go(func() {
			key := fmt.Sprint("queues/", i)
			runs := 0
			for range updates {
				err := handle.Update(t.Context(), func(ctx context.Context, tx kv.Tx) error {
					runs++
					_, err := tx.List(key + "/")
					return errors.Join(err, appendTo(key, "+")(ctx, tx))
				})
				if _, failed := handle.Put(t.Context(), "heartbeat", nil); err != nil || failed != nil {
					t.Errorf("%s: update: %v, put: %v", key, err, failed)
				}
			}

			if got := s.value(key); got != strings.Repeat("+", updates) || runs != updates {
				t.Errorf("%s: got %q after %d runs, want %d changes and runs", key, got, runs, updates)
			}
		})
	}
	working.Wait()
}

// A holder's update runs again if, and only if, a write has changed what it has seen.
func TestUpdateDependsOnWhatItHasSeen(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	put := func(key string) func() { return func() { mustPut(t, handle, key, "new") } }
	remove := func(key string) func() {
		return func() {
			_, err := handle.Delete(t.Context(), key)
			require.NoError(t, err)
		}
	}

	require.NoError(t, handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
		for i := range kv.MaxChanges {
			_ = tx.Put(fmt.Sprint("many/", i), nil)
		}
		return nil
	}))

	for _, c := range []struct {
		what, get, list string
		between         func()
		runs            int
	}{
		{"another record is added", "a", "list/", put("b"), 1},
		{"an absent record is added", "a", "list/", put("a"), 2},
		{"a record is changed", "a", "list/", put("a"), 2},
		{"a record is deleted", "a", "list/", remove("a"), 2},
		{"a record joins a list", "a", "list/", put("list/1"), 2},
		{"another record is deleted", "a", "list/", remove("b"), 1},
		{"a record leaves a list", "a", "list/", remove("list/1"), 2},
		{"a record leaves a list that is too long to compare", "a", "many/", remove("many/1"), 2},
	} {
		runs := 0
		err := handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
			runs++
			_, errGet := tx.Get(c.get)
			_, errList := tx.List(c.list)
			if runs == 1 {
				c.between()
			}
			return errors.Join(errGet, errList, tx.Put("result", nil))
		})
		if err != nil || runs != c.runs {
			t.Errorf("%s: got %v after %d runs, want success after %d", c.what, err, runs, c.runs)
		}
	}
}

// Even a read-only update sees a consistent state. If that state has been compacted, the update starts over.
func TestUpdateOfAHolderSeesOneState(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	both := func(ctx context.Context, tx kv.Tx) error {
		return errors.Join(appendTo("a", "+")(ctx, tx), appendTo("b", "+")(ctx, tx))
	}
	for _, compact := range []bool{false, true} {
		require.NoError(t, handle.Update(t.Context(), both))

		runs := 0
		require.NoError(t, handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
			runs++
			a, err := tx.Get("a")
			require.NoError(t, err)

			if runs == 1 {
				mustPut(t, handle, "a", "new")
				mustPut(t, handle, "b", "new")
			}
			if runs == 1 && compact {
				_, err := s.etcd.Compact(t.Context(), s.revision())
				require.NoError(t, err)
			}

			b, err := tx.Get("b")
			if err == nil && string(a) != string(b) {
				t.Errorf("got %q and %q, want two equal values", a, b)
			}
			return err
		}))

		if again := runs > 1; again != compact {
			t.Errorf("compacted: %v; got %d runs", compact, runs)
		}
	}
}
