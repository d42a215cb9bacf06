package cli

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/fencing"
)

func TestExitCodes(t *testing.T) {
	root := newRootCommand(&app.App{})
	for _, test := range []struct {
		err  error
		want int
	}{
		{nil, 0},
		{errors.New("x"), 1},
		{context.Canceled, 1},
		{fmt.Errorf("x: %w", fencing.ErrUnavailable), 1},
		{&app.UsageError{Err: errors.New("x")}, 2},
		{fmt.Errorf("x: %w", fencing.ErrInvalidName), 2},
		{fmt.Errorf("x: %w", fencing.ErrMalformed), 2},
		{fmt.Errorf("x: %w", fencing.ErrMissing), 2},
		{fmt.Errorf("x: %w", &fencing.StaleError{}), 3},
		{fmt.Errorf("x: %w", fencing.ErrNotHeld), 3},
		{fmt.Errorf("x: %w", fencing.ErrNotIssued), 3},
		{fmt.Errorf("x: %w", fencing.ErrWrongGuard), 3},
		{fmt.Errorf("x: %w", app.ErrNotFound), 4},
		{fmt.Errorf("x: %w", fencing.ErrUncertain), 5},
		{fmt.Errorf("x: %w: %w", fencing.ErrUncertain, context.Canceled), 5},
		{errors.Join(fencing.ErrNotHeld, fencing.ErrUncertain), 5},
		{errors.Join(fencing.ErrStale, fencing.ErrUncertain), 5},
		{errors.Join(fencing.ErrUnavailable, fencing.ErrUncertain), 5},
		{errors.Join(fencing.ErrMalformed, fencing.ErrUncertain), 5},
		{errors.Join(app.ErrNotFound, fencing.ErrUncertain), 5},
		{fmt.Errorf("x: %w", &app.ExitError{Code: 42}), 42},
	} {
		if got := app.ExitCode(root, test.err); got != test.want {
			t.Errorf("%v: exit code %d, want %d", test.err, got, test.want)
		}
	}

	root.Annotations = map[string]string{app.FailureCodeAnnotation: "125"}
	if got := app.ExitCode(root, &app.UsageError{Err: errors.New("x")}); got != 125 {
		t.Errorf("with an annotation: exit code %d, want 125", got)
	}
}
