//go:build long

package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A learner among the endpoints refuses nearly everything, but callers do not notice it:
// requests go to another member, and streams are opened again.
func TestLearnerAmongEndpoints(t *testing.T) {
	t.Parallel()
	members := testbed.Start(t, 1)
	learner := members.AddLearner()
	c := newClientWith(t, client.Config{Endpoints: []string{members.Endpoint(learner), members.Endpoint(0)}, TTL: 6 * time.Second})
	ctx := bounded(t)

	held := mustLock(t, c, "kept")
	for first := held.Deadline(); held.Deadline().Before(first.Add(time.Second)); { // until the session was renewed
		require.NoError(t, useOnce(ctx, c))
	}

	first := mustLock(t, c, "queue")
	other := newSession(t, c, 6*time.Second)
	waiting := startWaiter(t, members.Client(t), other, "queue", 2) // with watches, which are streams
	mustUnlock(t, first)
	mustUnlock(t, locktest.AwaitGrant(t, waiting))

	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held all the while: %v", err)
	}
	mustUnlock(t, held)
}

func useOnce(ctx context.Context, c *client.Client) error {
	return c.Do(ctx, "often", func(ctx context.Context, l *client.Lock) error {
		if _, err := l.KV().Put(ctx, "k", []byte("v")); err != nil {
			return err
		}
		if _, err := l.KV().Get(ctx, "k"); err != nil {
			return err
		}
		if err := c.Check(ctx, l.Sequencer()); err != nil {
			return err
		}
		_, err := c.Inspect(ctx, "often")
		return err
	})
}

// If the only endpoint is a learner, a call fails quickly with an error that says so.
func TestOnlyALearner(t *testing.T) {
	t.Parallel()
	members := testbed.Start(t, 1)
	learner := members.AddLearner()
	c := newClientWith(t, client.Config{Endpoints: []string{members.Endpoint(learner)}})

	began := time.Now()
	_, err := c.TryLock(bounded(t), "a")
	wantError(t, "try to lock", err, client.ErrUnavailable)
	if took := time.Since(began); took > 10*time.Second || !strings.Contains(err.Error(), "only a learner answered") {
		t.Errorf("after %v: %v; want to read soon that only a learner answered", took, err)
	}
}
