package wait

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A full line blocks only its own callers, and a line is removed once all its callers have left.
func TestLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines Lines
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		var leaves []func()
		for _, name := range []string{"ann", "ann", "bob"} {
			leave, err := lines.Enter(ctx, name, 2)
			if err != nil {
				t.Fatalf("%s: got %v, want a place", name, err)
			}
			leaves = append(leaves, leave)
		}

		if _, err := lines.Enter(ctx, "ann", 2); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a full line: got %v, want that time ran out", err)
		}

		// A caller that gives up in its second line must leave the first one too.
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := lines.EnterAll(ctx, Line{"bob", 2}, Line{"ann", 2}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a free line and then a full one: got %v, want that time ran out", err)
		}

		for _, leave := range leaves {
			leave()
		}
		if got := len(lines.lines); got != 0 {
			t.Errorf("got %d lines after all have left, want none", got)
		}
	})
}

// While one caller stays in a line, others come, give up and leave. The line always has the same number of places.
func TestLineInUseKeepsItsPlaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines Lines
		enter := func(who string, want error) (leave func()) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			leave, err := lines.Enter(ctx, "ann", 2)
			if !errors.Is(err, want) {
				t.Fatalf("the %s caller: got %v, want %v", who, err, want)
			}
			return leave
		}

		enter("first", nil)
		for range 3 {
			leave := enter("second", nil)
			enter("third", context.DeadlineExceeded)
			enter("fourth", context.DeadlineExceeded)
			leave()
		}
	})
}
