//go:build long

package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The leader dies while one set is at work, and another has its first lock and waits for the second. Both keep their
// locks and tokens, and the second gets the rest only after the work has ended.
func TestSetsSurviveAChangeOfLeader(t *testing.T) {
	t.Parallel()
	cluster := startCluster(t)
	etcd := cluster.Client(t)
	holder := newSession(t, newClient(t, cluster, "holder"), 10*time.Second)
	waiter := newSession(t, newClient(t, cluster, "waiter"), 10*time.Second)

	update := func(ctx context.Context, set client.LockSet) (err error) {
		eventually(t, "the cluster answers an update", func() bool {
			err = set.Update(ctx, move("b", "c"))
			return !errors.Is(err, client.ErrUncertain) && !errors.Is(err, client.ErrUnavailable)
		})
		return err
	}

	var (
		waiting <-chan locktest.Result[client.LockSet]
		first   int64
	)
	require.NoError(t, holder.DoAll(t.Context(), []string{"c", "b"}, func(ctx context.Context, set client.LockSet) error {
		waiting = goLockAll(t.Context(), waiter, "a", "b", "c")
		awaitQueue(t, etcd, "b", 2)
		first = queueOf(t, etcd, "a")[0].CreateRevision

		cluster.Kill(cluster.Leader(t.Context()))
		err := update(ctx, set)
		locktest.WantWaiting(t, waiting, "the second set")
		return errors.Join(err, context.Cause(ctx))
	}))

	next := locktest.AwaitGrant(t, waiting)
	if got := int64(next[0].Token()); got != first {
		t.Errorf("the first lock has the token %d, want %d from before the change", got, first)
	}
	require.NoError(t, update(t.Context(), next))
	mustUnlock(t, next)
	awaitClaims(t, etcd, "fencelock/lock/", 0)
}
