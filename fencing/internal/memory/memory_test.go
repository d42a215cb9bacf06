package memory

import (
	"crypto/rand"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

func newHolder() Holder {
	return Holder{Place: rand.Text(), Sequencer: fencing.Sequencer{Lock: "a", Token: 7}}
}

func TestCheck(t *testing.T) {
	seen := Position{7, 1, 5, "x"}
	for found, want := range map[Position]error{
		seen:           nil,
		{7, 1, 6, "y"}: nil,
		{}:             fencing.ErrFenceLost,
		{6, 1, 9, "x"}: fencing.ErrFenceLost,
		{7, 2, 9, "x"}: fencing.ErrFenceLost,
		{7, 1, 4, "x"}: fencing.ErrFenceLost,
		{7, 1, 5, "y"}: fencing.ErrFenceLost,
	} {
		h := newHolder()
		if err := h.Check(seen, found); !errors.Is(err, want) {
			t.Errorf("finding %v: got %v, want %v", found, err, want)
		}

		h.Remember(Position{7, 1, 99, ""})
		if _, err := h.Recall(); !errors.Is(err, want) {
			t.Errorf("after finding %v: got %v, want %v", found, err, want)
		}
	}
}

func TestAnswersOutOfOrder(t *testing.T) {
	h := newHolder()
	later := Position{7, 1, 6, ""}
	h.Remember(later)
	h.Remember(Position{7, 1, 5, ""})
	if got, err := h.Recall(); got != later || err != nil {
		t.Errorf("got %v, %v, want %v", got, err, later)
	}

	h.Remember(Position{7, 2, 1, ""})
	if _, err := h.Recall(); !errors.Is(err, fencing.ErrFenceLost) {
		t.Errorf("after an answer with another origin: got %v, want ErrFenceLost", err)
	}
}

// The guide promises that a holder is remembered among 50,000 others. Each of its operations restarts the count,
// so a busy leader is never forgotten.
func TestHolderIsRememberedAmongOthers(t *testing.T) {
	h := newHolder()
	seen := Position{7, 1, 5, ""}
	other := newHolder()
	for round := range 3 {
		h.Remember(seen)
		for range 50_000 - 1 {
			other.Sequencer.Token++
			other.Remember(seen)
		}
		if got, err := h.Recall(); got != seen || err != nil {
			t.Errorf("round %d: got %v, %v, want %v", round, got, err, seen)
		}
	}
}

func TestRecentIsBounded(t *testing.T) {
	r := Recent[int, bool]{Size: 3}
	for i := range 7 {
		r.Set(i, true)
	}
	if r.Get(0) || !r.Get(4) || !r.Get(6) {
		t.Errorf("got %v, want the last three entries, and not the first", r)
	}
}

func TestRecentReturnsTheLatestValue(t *testing.T) {
	r := Recent[int, int]{Size: 3}
	for i := 1; i < 20; i++ {
		r.Set(i, i)
		r.Set(0, i)
		if got := r.Get(0); got != i {
			t.Fatalf("got %d, want %d", got, i)
		}
	}
}
