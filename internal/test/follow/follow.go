// Package follow lets a test observe the history events that it causes.
package follow

import (
	"context"
	"iter"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Cursor returns the cursor for the events that happen after the call.
func Cursor(ctx context.Context, t testing.TB, c *client.Client, prefix string) string {
	t.Helper()
	for first, err := range history.Follow(ctx, c, history.Query{Prefix: prefix}) {
		require.NoError(t, err)
		return first.Cursor
	}
	return ""
}

// FromNow returns the events that happen after the call, except for Progress, even if the loop over them begins later.
func FromNow(ctx context.Context, t testing.TB, c *client.Client, prefix string) iter.Seq2[history.Event, error] {
	t.Helper()
	q := history.Query{Prefix: prefix, Cursor: Cursor(ctx, t, c, prefix)}
	return func(yield func(history.Event, error) bool) {
		for e, err := range history.Follow(ctx, c, q) {
			if e.Kind != history.Progress && !yield(e, err) {
				return
			}
		}
	}
}
