package wait

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A key without free permits blocks only its own callers, and a key is removed once all its callers have left.
func TestKeyedSemaphore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sem KeyedSemaphore
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		var releases []func()
		for _, name := range []string{"ann", "ann", "bob"} {
			release, err := sem.Acquire(ctx, name, 2)
			if err != nil {
				t.Fatalf("%s: got %v, want a permit", name, err)
			}
			releases = append(releases, release)
		}

		if _, err := sem.Acquire(ctx, "ann", 2); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a full key: got %v, want that time ran out", err)
		}

		// A caller that gives up at its second key must release the first one too.
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := sem.AcquireAll(ctx, Limit{"bob", 2}, Limit{"ann", 2}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a free key and then a full one: got %v, want that time ran out", err)
		}

		for _, release := range releases {
			release()
		}
		if got := len(sem.byKey); got != 0 {
			t.Errorf("got %d keys after all have left, want none", got)
		}
	})
}

// While one caller holds a permit, others come, give up and go. The key always has the same number of permits.
func TestKeyInUseKeepsItsPermits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sem KeyedSemaphore
		acquire := func(who string, want error) (release func()) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			release, err := sem.Acquire(ctx, "ann", 2)
			if !errors.Is(err, want) {
				t.Fatalf("the %s caller: got %v, want %v", who, err, want)
			}
			return release
		}

		acquire("first", nil)
		for range 3 {
			release := acquire("second", nil)
			acquire("third", context.DeadlineExceeded)
			acquire("fourth", context.DeadlineExceeded)
			release()
		}
	})
}
