package redisfence_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// barrierLog is a Redis that answers no write, and records the versions that barriers close.
type barrierLog struct {
	version int
	closed  []string
	failure func() (any, error) // If it is set, it answers the barriers.
}

func noAnswer() (any, error) { return nil, errors.New("broken connection") }

func (b *barrierLog) eval(_ context.Context, _ string, _, args []string) (any, error) {
	switch version, op := args[1], args[4]; {
	case op == "set":
		return noAnswer()
	case op == "barrier" && b.failure != nil:
		return b.failure()
	case op == "barrier":
		b.closed = append(b.closed, version)
		b.version++
	}
	return []any{"ok", fmt.Sprint(b.version), "1 0"}, nil
}

// An unanswered write stays pending until a barrier has succeeded, for as long as Redis would apply it.
func TestBarrierIsRepeatedUntilItSucceeds(t *testing.T) {
	for name, failure := range map[string]func() (any, error){
		"no answer": noAnswer,
		"an error":  func() (any, error) { return []any{"error", "NOREPLICAS Not enough good replicas"}, nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := &barrierLog{}
				h := newHolderAt(t, server)

				// The timers of the earlier rounds fire while the later rounds' writes are pending.
				for range 4 {
					server.failure = failure
					mustLoseWrite(t, h)
					time.Sleep(59 * time.Second)
					if err := h.Advance(t.Context()); err == nil {
						t.Fatal("got a success while a write can still land, want the barrier's error")
					}

					server.failure = nil
					for range 2 {
						require.NoError(t, h.Advance(t.Context()))
					}
				}

				if want := []string{"0", "1", "2", "3"}; !slices.Equal(server.closed, want) {
					t.Errorf("got barriers for the versions %q, want %q", server.closed, want)
				}
			})
		})
	}
}

// Most holders never come back after an unanswered write, so the fence must forget it by itself.
func TestPendingWriteExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHolderAt(t, &barrierLog{failure: noAnswer})
		for range 2 {
			mustLoseWrite(t, h)
			time.Sleep(time.Hour)
			if err := h.Advance(t.Context()); err != nil {
				t.Fatalf("an hour after the write: got %v, want a success without a barrier", err)
			}
		}
	})
}

// newHolderAt returns a handle that knows the server's version.
func newHolderAt(t *testing.T, server *barrierLog) *redisfence.Handle {
	t.Helper()
	h := holder(t, newFence(t, redisfence.Config{Eval: server.eval}), 33)
	require.NoError(t, h.Advance(t.Context()))
	return h
}

func mustLoseWrite(t *testing.T, h *redisfence.Handle) {
	t.Helper()
	if err := h.Set(t.Context(), "k", nil, 0); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
}
