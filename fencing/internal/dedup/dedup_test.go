package dedup_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/dedup"
	"github.com/fencelock/fencelock/internal/test/require"
)

type open struct{}

func (open) Enter(ctx context.Context, _ string, _ fencing.Sequencer) (context.Context, func(), error) {
	return ctx, func() {}, nil
}

// A request is remembered for ten minutes after it arrives, not forever.
func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r dedup.Cache
		enter := func(name string) error {
			_, leave, err := r.Fence(open{}, name).Enter(t.Context(), "g", fencing.Sequencer{Lock: "g", Token: 1})
			if err == nil {
				leave()
			}
			return err
		}

		for i := range 100 { // one every 90 seconds
			if err := enter(fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
			<-time.After(90 * time.Second)
			for back := range 6 {
				if err := enter(fmt.Sprint(i - back)); i >= back && !errors.Is(err, fencing.ErrUncertain) {
					t.Errorf("a duplicate that comes after %v: got %v, want ErrUncertain", time.Duration(back+1)*90*time.Second, err)
				}
			}
		}

		if err := enter("5"); err != nil {
			t.Errorf("a request of long ago is remembered: %v", err)
		}
	})
}

// A request runs for longer than it is remembered, so a duplicate is admitted. Both finish.
func TestDuplicateAfterTheMemoryOfTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r dedup.Cache
		enter := func(name string) (leave func()) {
			_, leave, err := r.Fence(open{}, name).Enter(t.Context(), "g", fencing.Sequencer{Lock: "g", Token: 1})
			if err != nil {
				t.Fatal(err)
			}
			return leave
		}

		first := enter("a")
		for _, other := range []string{"b", "c"} {
			<-time.After(11 * time.Minute)
			enter(other)()
		}

		second := enter("a")
		first()
		second()
	})
}

func TestNamesDiffer(t *testing.T) {
	if a, b := dedup.NewName(), dedup.NewName(); a == b || a == "" {
		t.Errorf("got %q and %q", a, b)
	}
}

// counting is a fence that counts the work behind it. It refuses everybody while err is set.
type counting struct {
	inside int
	err    error
}

func (c *counting) Enter(ctx context.Context, _ string, _ fencing.Sequencer) (context.Context, func(), error) {
	if c.err != nil {
		return nil, nil, c.err
	}
	c.inside++
	return ctx, func() { c.inside-- }, nil
}

// Every duplicate is answered like the first one, and none stays behind the fence, where it would block the successor.
func TestDuplicatesLeaveTheFence(t *testing.T) {
	for original, want := range map[error]error{nil: fencing.ErrUncertain, errors.New("busy"): fencing.ErrUnavailable} {
		var r dedup.Cache
		fence := &counting{err: original}
		seq := fencing.Sequencer{Lock: "g", Token: 1}
		if _, leave, err := r.Fence(fence, "a").Enter(t.Context(), "g", seq); err == nil {
			leave()
		}

		fence.err = nil
		for i := range 3 {
			_, _, err := r.Fence(fence, "a").Enter(t.Context(), "g", seq)
			if !errors.Is(err, want) || fence.inside != 0 {
				t.Errorf("duplicate %d: got %v and %d requests inside, want %v and none", i, err, fence.inside, want)
			}
		}
	}
}

// Duplicates wait for the original's work even if another duplicate has given up, or the cache has aged since it began.
func TestDuplicatesWaitForALongRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r dedup.Cache
		seq := fencing.Sequencer{Lock: "g", Token: 1}
		_, leave, err := r.Fence(open{}, "a").Enter(t.Context(), "g", seq)
		require.NoError(t, err)
		time.AfterFunc(14*time.Minute, leave)

		for i, want := range []time.Duration{6 * time.Minute, 6 * time.Minute, 2 * time.Minute, 0} {
			ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
			start := time.Now()
			_, _, err := r.Fence(open{}, "a").Enter(ctx, "g", seq)
			cancel()
			if took := time.Since(start); !errors.Is(err, fencing.ErrUncertain) || took != want {
				t.Errorf("duplicate %d: got %v after %v, want ErrUncertain after %v", i, err, took, want)
			}
		}
	})
}
