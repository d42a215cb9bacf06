package console

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

func lockOf(name string, leases ...int64) lock {
	l := lock{Name: name}
	for i, lease := range leases {
		c := client.Claim{Lock: name, Lease: lease, Token: fencing.Token(lease), ClaimValue: keys.ClaimValue{Owner: fmt.Sprint("p", lease)}}
		if i == 0 {
			l.Holders = append(l.Holders, c)
		} else {
			l.Waiters = append(l.Waiters, c)
		}
	}
	return l
}

// Two clients that wait for each other's locks for a moment may do so in different tasks.
func TestCircle(t *testing.T) {
	alive := diagnose.Session{State: diagnose.Alive, Left: 15, TTL: 15}
	for waited, stuck := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		s := scene{at: time.Now(), locks: []lock{lockOf("a", 1, 2), lockOf("b", 2, 1)}}
		for i := range s.locks {
			s.locks[i].Waiters[0].Since = s.at.Add(-waited)
		}
		s.finish(map[int64]diagnose.Session{1: alive, 2: alive}, nil)
		if why := s.locks[0].Why; strings.HasPrefix(why, "p1 waits for b, p2 waits for a") != stuck {
			t.Errorf("after %v: %q", waited, why)
		}
	}
}

// Shared holders block a waiter together, so any of them can be the stuck one. A
// semaphore's holders are stuck only if all are. No holder is reported healthy unless its
// session was checked.
func TestStuckHolders(t *testing.T) {
	alive, silent := diagnose.Session{State: diagnose.Alive, Left: 60, TTL: 60}, diagnose.Session{State: diagnose.Alive, Left: 10, TTL: 60}
	for _, c := range []struct {
		name      string
		semaphore bool
		sessions  map[int64]diagnose.Session
		why       string
		unchecked int
	}{
		{"all renew", false, map[int64]diagnose.Session{1: alive, 2: alive}, "", 0},
		{"one does not", false, map[int64]diagnose.Session{1: alive, 2: silent}, "p2 stopped renewing 50 s ago", 0},
		{"one permit", true, map[int64]diagnose.Session{1: silent, 2: alive}, "", 0},
		{"all permits", true, map[int64]diagnose.Session{1: silent, 2: silent}, "p1 stopped renewing 50 s ago", 0},
		{"one not looked at", false, map[int64]diagnose.Session{1: alive}, "", 1},
	} {
		l := lockOf("a", 1, 2, 3)
		l.Holders, l.Waiters, l.Semaphore = append(l.Holders, l.Waiters[0]), l.Waiters[1:], c.semaphore
		s := scene{at: time.Now(), locks: []lock{l}}
		s.finish(c.sessions, nil)
		if why := s.locks[0].Why; !strings.HasPrefix(why, c.why) || (why == "") != (c.why == "") || s.unchecked != c.unchecked {
			t.Errorf("%s: %q, %d unchecked; want %q, %d", c.name, why, s.unchecked, c.why, c.unchecked)
		}
	}
}
