package gateway

import (
	"testing"
)

// A caller gets back exactly the slots that it has left. Being refused costs it nothing.
func TestQuotaSlotsAreReused(t *testing.T) {
	q := newCallerQuota(8)
	var held []func()
	fill := func() (entered int) {
		for range 8 {
			if leave, ok := q.enter(caller{user: "ann"}); ok {
				held = append(held, leave)
				entered++
			}
		}
		return entered
	}
	release := func(n int) {
		for _, leave := range held[:n] {
			leave()
		}
		held = held[n:]
	}

	fill()
	for _, n := range []int{1, 3, 4, 2} {
		release(n)
		if got := fill(); got != n {
			t.Fatalf("after leaving %d slots: got %d new ones, want %d", n, got, n)
		}
	}

	release(len(held))
	if q.free != 8 || len(q.taken) != 0 {
		t.Errorf("got %d free slots and the callers %v, want 8 and none", q.free, q.taken)
	}
}
