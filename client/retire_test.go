package client_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

// enough is how many locks a default session holds if its client identifies itself.
const enough = 50

func asUser(t *testing.T, cluster *clustertest.Cluster) *client.Client {
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), Username: "somebody", Password: "secret"})
}

// A session that holds enough locks is replaced. Callers that wait through it still get
// their locks.
func TestWaiterOutlivesTheLocksOfItsSession(t *testing.T) {
	cluster := oneMember(t)
	c := asUser(t, cluster)
	busy := hold(t, member(t, cluster, "other"), "busy")
	waiting := waitFor(t, cluster.Client(t), c, "busy", 2)
	var held []*client.Lock
	for i := range enough + 1 {
		held = append(held, hold(t, c, fmt.Sprint("lock", i)))
	}
	for _, l := range held {
		unlock(t, l)
	}
	unlock(t, busy)
	unlock(t, granted(t, waiting))
}

// A lock that a client has released is free for that client, even through its next
// session.
func TestReleasedLockIsFreeForTheNextSession(t *testing.T) {
	c := asUser(t, oneMember(t))
	for round := range 5 {
		released := hold(t, c, "orders")
		var held []*client.Lock
		for i := range enough - 1 {
			held = append(held, hold(t, c, fmt.Sprint("lock", i)))
		}
		for _, l := range held[1:] {
			l.Release()
		}
		next := hold(t, c, "next")
		released.Release()
		l, err := c.TryLock(t.Context(), "orders")
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		l.Release()
		held[0].Release()
		next.Release()
	}
}

// Another goroutine of the same client waits for several locks, and is first in the queue
// of one.
func TestTryBesideAWaitingSet(t *testing.T) {
	cluster := oneMember(t)
	c := member(t, cluster, "a")
	held := hold(t, member(t, cluster, "b"), "stock")
	ctx, cancel := context.WithCancel(t.Context())
	set := make(chan error, 1)
	go func() {
		_, err := c.LockAll(ctx, "orders", "stock")
		set <- err
	}()
	awaitQueue(t, cluster.Client(t), "stock", 2)
	began := time.Now()
	_, err := c.TryLock(t.Context(), "orders")
	mustBe(t, "TryLock", err, client.ErrLocked)
	if took := time.Since(began); took > 2*time.Second {
		t.Errorf("it took %v", took)
	}
	cancel()
	mustBe(t, "LockAll", receive(t, set, "LockAll"), context.Canceled)
	unlock(t, held)
}

// The first lock of a session writes more than later ones. Its caller can leave in time,
// too.
func TestFirstLockEndsWithItsContext(t *testing.T) {
	cluster := oneMember(t)
	var f faults
	c := connect(t, client.Config{Etcd: f.client(t, cluster)})
	f.set(1000, anyTxn, swallow)
	for range 2 {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		began := time.Now()
		_, err := c.TryLock(ctx, "orders")
		mustBe(t, "TryLock", err, context.DeadlineExceeded)
		if took := time.Since(began); took > promptly {
			t.Errorf("it took %v, want 300ms and a little", took)
		}
	}
	f.disarm()
	unlock(t, hold(t, c, "orders"))
}

// No member is there to release the last lock of a session that was replaced.
func TestUnlockOnARetiredSessionIsUncertain(t *testing.T) {
	cluster := oneMember(t)
	c := asUser(t, cluster)
	var held []*client.Lock
	for i := range enough + 1 {
		held = append(held, hold(t, c, fmt.Sprint("lock", i)))
	}
	for _, l := range held[1:] {
		unlock(t, l)
	}
	cluster.Kill(0)
	mustBe(t, "Unlock", held[0].Unlock(t.Context()), client.ErrUncertain)
}

// A crowded session may grow while the client holds many locks, but short locks soon get a
// new one, where they are fast.
func TestShortLocksLeaveACrowdedSession(t *testing.T) {
	cluster := oneMember(t)
	c, etcd := asUser(t, cluster), cluster.Client(t)
	var held []*client.Lock
	for i := range 3*enough + 10 { // in sessions of 50, 50 and 60
		held = append(held, hold(t, c, fmt.Sprint("lock", i)))
	}
	crowded := claimOf(t, etcd, held[2*enough]).Lease
	if claimOf(t, etcd, held[len(held)-1]).Lease != crowded {
		t.Error("the third session was replaced while it grew")
	}
	for range 10 {
		unlock(t, hold(t, c, "short"))
	}
	if claimOf(t, etcd, hold(t, c, "short")).Lease == crowded {
		t.Error("short locks still use the crowded session")
	}
}
