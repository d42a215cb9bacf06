package block

import (
	"context"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

var (
	outer = fencing.Sequencer{Lock: "a", Token: 33}
	inner = fencing.Sequencer{Lock: "b", Token: 34}
)

func TestRunAbortsTheLatestTransactionOfEachDatabase(t *testing.T) {
	own := errors.New("fn's own")
	replaced := errors.New("replaced")
	east := errors.New("east")
	west := errors.New("west")
	err := Run(t.Context(), outer, func(ctx context.Context) error {
		Join(ctx, outer, "east", func() error { return replaced })
		Join(ctx, outer, "east", func() error { return east })
		err := Run(ctx, inner, func(ctx context.Context) error {
			Join(ctx, outer, "west", func() error { return west })
			return nil
		})
		if err != nil {
			t.Errorf("the function of another lock: %v", err)
		}
		return own
	})
	if !errors.Is(err, own) || !errors.Is(err, east) || !errors.Is(err, west) || errors.Is(err, replaced) {
		t.Errorf("got %q, want fn's own error and those of the latest transactions", err)
	}
}

func TestRunAbortsAfterAPanic(t *testing.T) {
	aborted := false
	defer func() {
		if recover() == nil || !aborted {
			t.Errorf("want the panic and an abort; aborted: %v", aborted)
		}
	}()
	_ = Run(t.Context(), outer, func(ctx context.Context) error {
		Join(ctx, outer, "east", func() error { aborted = true; return nil })
		panic("in fn")
	})
}
