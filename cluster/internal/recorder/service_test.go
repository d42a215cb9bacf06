package recorder

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A reader that gives up, in its user's queue or in the shared one, neither keeps a turn nor ends that of another.
func TestReadersThatGiveUpKeepNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := newTurns()
		take := func(user string, want error) (done func()) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			done, err := queue.take(ctx, user)
			if !errors.Is(err, want) {
				t.Fatalf("a turn for %s: got %v, want %v", user, err, want)
			}
			return done
		}

		users := []string{"ann", "bob", "eve"}
		for _, reader := range users {
			done := take(reader, nil)
			for _, user := range users {
				take(user, context.DeadlineExceeded)
			}
			done()
		}
	})
}
