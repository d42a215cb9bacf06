//go:build long

package checks

import (
	"fmt"
	"testing"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// erase makes a store forget all the data behind a lock.
func (b *builder) erase(lock string) {
	delete(b.values, lock)
	delete(b.values, lock+"n")
	delete(b.lists, lock)
}

// revert returns a fault that may roll the target of a lock back to since.
func (b *builder) revert(lock string, since history.Time) history.Fault {
	b.now += 3 * second
	cost := history.Cost{Rollback: history.Target(lock), Since: since, SinceEnd: since}
	return history.Fault{Begin: b.now - 2*second, Healed: b.now - second, Cost: cost}
}

// A loss that a reader has seen fails the run, even if the store starts empty later.
func TestLossBeforeAnEmptyStart(t *testing.T) {
	cases := []struct {
		name  string
		lost  bool
		plant func(b *builder, lock string) []history.Fault
	}{
		{"nothing is lost", false, func(*builder, string) []history.Fault { return nil }},
		{"the data vanishes", true, func(b *builder, lock string) []history.Fault {
			b.erase(lock)
			return nil
		}},
		{"a restore brings back nothing", true, func(b *builder, lock string) []history.Fault {
			b.erase(lock)
			return []history.Fault{b.revert(lock, b.now+ms)}
		}},
		{"an empty snapshot is restored", false, func(b *builder, lock string) []history.Fault {
			b.erase(lock)
			return []history.Fault{b.revert(lock, second)}
		}},
	}

	for _, lock := range locks() {
		if history.Target(lock) == history.Control {
			continue
		}
		for _, c := range cases {
			t.Run(fmt.Sprint(lock, ": ", c.name), func(t *testing.T) {
				b := newBuilder()
				b.turn("c1.1", lock)
				faults := c.plant(b, lock)
				b.turn("c2.1", lock)

				faults = append(faults, b.revert(lock, 1))
				b.erase(lock)
				b.turn("c3.1", lock)

				got, losses := account(newRun(Input{Ops: b.ops, Faults: faults}))
				if got.OK() == c.lost || (losses[0].Lost > 0) != c.lost {
					t.Errorf("got %+v and the objections %v; want a loss: %t", losses, got.Violations, c.lost)
				}
			})
		}
	}
}

// A write counts as checked only if a later read has confirmed it.
func TestCheckedWrites(t *testing.T) {
	for _, lock := range []string{"kv/list/0", "kv/set/0", "kv/bank/0"} {
		b := newBuilder()
		for range 3 {
			b.turn("c1.1", lock) // one read, and then one write
		}
		empty := b.revert(lock, 1)
		b.erase(lock)
		for range 2 {
			b.turn("c2.1", lock)
		}

		got := Losses(Input{Ops: b.ops, Faults: []history.Fault{empty}})[0]
		want := Loss{Target: "kv", Acknowledged: 5, Checked: 3, Excused: 1, Unread: 1, Stated: 3}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", lock, got, want)
		}
	}
}
