package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Two clients that wait for each other's locks for a moment may do so in different tasks.
func TestStuckInACycle(t *testing.T) {
	const cycle = "p1 is waiting for b, p2 is waiting for a. " + maybeDeadlock
	for waited, want := range map[time.Duration]string{time.Second: "", time.Minute: cycle} {
		a := lockOf("a", []int64{1}, []int64{2})
		b := lockOf("b", []int64{2}, []int64{1})
		a.Waiters[0].Since = time.Now().Add(-waited)
		b.Waiters[0].Since = time.Now().Add(-waited)
		if got := graphOf(a, b).WhyStuck(t.Context(), a); got != want {
			t.Errorf("after %v: got %q, want %q", waited, got, want)
		}
	}

	own := lockOf("a", []int64{1}, []int64{1})
	if got := graphOf(own).WhyStuck(t.Context(), own); got != "" {
		t.Errorf("two tasks of one client: got %q, want nothing", got)
	}
}

// Session 2 runs inside session 1, and waits for its lock.
func TestStuckBehindAnOuterCommand(t *testing.T) {
	a := lockOf("a", []int64{1}, []int64{2})
	a.Waiters[0].Labels = keys.OuterSessions{1}.Labels()
	a.Waiters[0].Since = time.Now().Add(-time.Minute)

	const want = "p2, nested inside the lock a, is waiting for a. " + maybeDeadlock
	if got := graphOf(a).WhyStuck(t.Context(), a); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Any shared holder can block a lock. A semaphore is stuck only if all its holders are stale.
func TestStuckBehindAHolder(t *testing.T) {
	alive := LeaseStatus{State: Alive, Left: 60, TTL: 60}
	overdue := LeaseStatus{State: Alive, Left: 10, TTL: 60}
	for _, c := range []struct {
		name          string
		semaphore     bool
		first, second LeaseStatus
		want          string
	}{
		{"all renew", false, alive, alive, ""},
		{"one does not", false, alive, overdue, "p2 has not renewed its session for about 50 s"},
		{"one has ended", false, LeaseStatus{State: Ended}, alive, "p1 has lost its session"},
		{"one was not queried", false, alive, LeaseStatus{}, ""},
		{"one permit", true, overdue, alive, ""},
		{"all permits", true, overdue, overdue, "p1 has not renewed its session for about 50 s"},
	} {
		l := lockOf("a", []int64{1, 2}, []int64{3})
		l.Semaphore = c.semaphore
		l.Holders[0].LeaseStatus = c.first
		l.Holders[1].LeaseStatus = c.second

		got := NewGraph().WhyStuck(t.Context(), l)
		if !strings.HasPrefix(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
