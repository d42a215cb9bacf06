package leases

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/server/v3/lease"

	"github.com/fencelock/fencelock/internal/test/require"
)

const election = time.Second

// fakeLeader has a confirmer whose polls are answered by a function, which gets the number of the poll, counted from 1.
type fakeLeader struct {
	*confirmer
	term  atomic.Uint64
	polls atomic.Int64
}

func newFakeLeader(result func(n int64) bool) *fakeLeader {
	l := new(fakeLeader)
	l.term.Store(1)
	l.confirmer = newConfirmer(election, l.term.Load, func(uint64) bool { return result(l.polls.Add(1)) })
	return l
}

// renewal returns the result of a renewal that arrives now, and waits for up to a minute.
func (l *fakeLeader) renewal(t *testing.T) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	return l.await(ctx, time.Now())
}

// A poll serves the renewals that arrive within half an election timeout of its beginning, however long it has taken.
func TestAgeOfAPoll(t *testing.T) {
	for _, c := range []struct {
		took, arrival time.Duration // since the poll began
		want          error
	}{
		{0, 499 * time.Millisecond, nil},
		{0, 500 * time.Millisecond, context.DeadlineExceeded},
		{2 * time.Second, 499 * time.Millisecond, nil},
		{2 * time.Second, 500 * time.Millisecond, context.DeadlineExceeded},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newFakeLeader(func(n int64) bool {
				if n == 1 {
					time.Sleep(c.took)
				}
				return n == 1 // then the leader is replaced
			})
			go func() { _ = l.renewal(t) }()

			time.Sleep(c.arrival)
			if got := l.renewal(t); !errors.Is(got, c.want) {
				t.Errorf("a poll of %v, and a renewal after %v: got %v, want %v", c.took, c.arrival, got, c.want)
			}
		})
	}
}

// The leader's successor may have the default election timeout, however long its own is.
func TestAgeOfAPollIsCapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newConfirmer(10*time.Second, func() uint64 { return 1 }, func(uint64) bool { return true })
		require.NoError(t, c.await(t.Context(), time.Now()))
		if c.isConfirmed(time.Now().Add(election / 2)) {
			t.Errorf("a poll serves a renewal that arrives %v later", election/2)
		}
	})
}

func TestPollCountsOnlyInItsTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLeader(func(n int64) bool { return n == 1 })
		require.NoError(t, l.renewal(t))

		l.term.Store(0)
		if err := l.renewal(t); !errors.Is(err, lease.ErrNotPrimary) || l.isConfirmed(time.Now()) {
			t.Errorf("as a follower: got %v, want %v", err, lease.ErrNotPrimary)
		}

		l.term.Store(3)
		if l.isConfirmed(time.Now()) || l.renewal(t) == nil {
			t.Error("as the leader of a later term: got a confirmation, want none")
		}
	})
}

func TestStuckPollHoldsUpNoRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLeader(func(n int64) bool {
			if n == 1 {
				<-t.Context().Done()
			}
			return true
		})

		began := time.Now()
		require.NoError(t, l.renewal(t))
		if got, want := time.Since(began), election/4; got != want {
			t.Errorf("got a confirmation after %v, want %v", got, want)
		}
	})
}

func TestRenewalsSharePolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLeader(func(int64) bool { return true })
		for range 10_000 {
			require.NoError(t, l.renewal(t))
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Hour)

		if got := l.polls.Load(); got != 20 {
			t.Errorf("got %d polls for 10 s of renewals and an idle hour, want 20", got)
		}
	})
}

// Polls fail and succeed in turns. Neither outcome outlasts its time.
func TestConfirmationComesAndGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cutOff atomic.Bool
		l := newFakeLeader(func(int64) bool { return !cutOff.Load() })

		for round := range 3 {
			cutOff.Store(false)
			began := time.Now()
			if err := l.renewal(t); err != nil || time.Since(began) > 0 {
				t.Fatalf("round %d: got %v after %v, want a confirmation at once", round, err, time.Since(began))
			}

			// A renewal that a poll covers does not make that poll any younger.
			cutOff.Store(true)
			time.Sleep(maxPollAge / 2)
			require.NoError(t, l.renewal(t))

			time.Sleep(maxPollAge / 2)
			if l.isConfirmed(time.Now()) || l.renewal(t) == nil {
				t.Fatalf("round %d: got a confirmation while polls fail, want none", round)
			}
			time.Sleep(maxPollAge)
		}
	})
}

// The first poll succeeds only after the second, when it is too old to be of use.
func TestLatePollReplacesNoNewerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLeader(func(n int64) bool {
			if n == 1 {
				time.Sleep(maxPollAge)
			}
			return true
		})
		require.NoError(t, l.renewal(t))

		time.Sleep(maxPollAge * 3 / 4)
		if !l.isConfirmed(time.Now()) {
			t.Error("got no confirmation, want that of the second poll")
		}
	})
}
