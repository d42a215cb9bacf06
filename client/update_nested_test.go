package client_test

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/require"
)

// An update within another one is refused, whether or not the outer one holds its lock.
func TestUpdateWithinAnother(t *testing.T) {
	cluster := oneMember(t)
	c, other := member(t, cluster, "a"), member(t, cluster, "b")
	s := session(t, c, time.Minute)
	var kept context.Context
	for range 2 { // the first one takes the lock
		require.NoError(t, c.Update(bounded(t), "from", func(ctx context.Context, tx *client.Tx) error {
			kept = context.WithoutCancel(ctx)
			mustBe(t, "the same client", c.Update(ctx, "to", increment), client.ErrNestedUpdate)
			mustBe(t, "another client", other.Update(ctx, "to", increment), client.ErrNestedUpdate)
			mustBe(t, "a session", s.Update(kept, "to", increment), client.ErrNestedUpdate)
			err := c.Do(ctx, "between", func(ctx context.Context, _ *client.Lock) error { return c.Update(ctx, "to", increment) })
			mustBe(t, "within Do", err, client.ErrNestedUpdate)
			return increment(ctx, tx)
		}))
	}
	require.NoError(t, c.Update(kept, "to", increment)) // the function has returned
	if got := counted(t, cluster.Client(t), "to"); got != 1 {
		t.Errorf("counted %d, want 1", got)
	}
}

// lossCounter counts the locks and updates that are reported as lost.
type lossCounter struct {
	client.Observers
	losses atomic.Int32
}

func (o *lossCounter) Ended(_ context.Context, _ []string, _ time.Duration, cause error) {
	o.count(cause)
}

func (o *lossCounter) Updated(_ context.Context, _ string, _ time.Duration, err error) { o.count(err) }

func (o *lossCounter) count(err error) {
	if errors.Is(err, client.ErrLost) {
		o.losses.Add(1)
	}
}

// What a function returns about another lock or update is passed on, and says nothing about
// its own.
func TestErrorsOfOtherLocks(t *testing.T) {
	cluster := oneMember(t)
	other := member(t, cluster, "b")
	var overtaken error
	require.NoError(t, other.Update(bounded(t), "other", func(_ context.Context, tx *client.Tx) error {
		_, err := tx.Get("n") // the first run finds no fence
		overtaken = cmp.Or(overtaken, err)
		return err
	}))
	if overtaken == nil {
		t.Fatal("the first update of a lock did not start over: this test needs the error that says so")
	}
	s := session(t, other, time.Minute)
	l := hold(t, s, "other")
	revoke(t, cluster.Client(t), s)
	mustBe(t, "Unlock", l.Unlock(t.Context()), client.ErrLost)

	observer := &lossCounter{}
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), Observer: observer})
	for _, foreign := range []error{overtaken, l.Err()} {
		for _, wantRuns := range []int{1, 2} { // without the lock, and with it
			runs := 0
			err := c.Update(bounded(t), "orders", func(_ context.Context, tx *client.Tx) error {
				runs++
				if runs < wantRuns {
					return second(tx.Get("n"))
				}
				return foreign
			})
			if err != foreign || runs != wantRuns {
				t.Errorf("Update: got %q after %d runs, want %q after %d", err, runs, foreign, wantRuns)
			}
		}
		if err := c.Do(bounded(t), "orders", func(context.Context, *client.Lock) error { return foreign }); err != foreign {
			t.Errorf("Do: got %q, want %q", err, foreign)
		}
	}
	if n := observer.losses.Load(); n != 0 {
		t.Errorf("the observer was told of %d losses, want none", n)
	}
}

// An update without a claim has no lock to lose, so the end of its session does not replace
// an error that has nothing to do with it.
func TestOwnErrorOutlivesTheSession(t *testing.T) {
	s := session(t, member(t, oneMember(t), "a"), time.Minute)
	err := s.Update(bounded(t), "orders", func(context.Context, *client.Tx) error {
		require.NoError(t, s.Close())
		return errOfFn
	})
	mustBe(t, "Update", err, errOfFn)
}
