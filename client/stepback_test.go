package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// awaitStepBack waits until a set of a and b has left the queue of b, and waits behind the holder of a.
func awaitStepBack(t *testing.T, etcd *clientv3.Client) {
	t.Helper()
	awaitQueue(t, etcd, "a", 2)
	awaitQueue(t, etcd, "b", 0)
	awaitQueue(t, etcd, "a", 2)
}

// A caller holds a, and asks for b after a set has joined both queues. Both finish, and the set has one token.
func TestSetLetsANestingCallerPass(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c, other := steppingBack(newClient(t, cluster, "set")), steppingBack(newClient(t, cluster, "other"))

	for how, take := range map[string]func(name string) handle{
		"another client":   func(name string) handle { return mustLock(t, other, name) },
		"the same session": func(name string) handle { return mustLock(t, c, name) },
		"shared":           func(name string) handle { return mustShare(t, other, name) },
		"sets":             func(name string) handle { return mustLockAll(t, other, name, name+"2") },
		"tries": func(name string) (l handle) {
			eventually(t, "a try succeeds", func() bool {
				var err error
				l, err = other.TryLock(bounded(t), name)
				return err == nil
			})
			return l
		},
	} {
		t.Log("nesting:", how)
		outer := take("a")
		waiting := goLockAll(t.Context(), c, "b", "a")
		awaitQueue(t, etcd, "a", 2)
		mustUnlock(t, take("b"))
		mustUnlock(t, outer)

		set := locktest.AwaitGrant(t, waiting)
		for _, name := range set.Names() {
			if claims := queueOf(t, etcd, name); len(claims) != 1 || claims[0].CreateRevision != int64(set.Token()) {
				t.Errorf("queue of %s: got %v, want one claim with token %v", name, keysOf(claims), set.Token())
			}
		}
		mustUnlock(t, set)
	}
}

// Free locks cost one commit. A try that is refused costs none, and does not wait for the lock that is taken.
func TestCostOfASet(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), steppingBack(newClient(t, cluster, "set"))
	mustUnlock(t, mustLock(t, c, "warm"))

	before := revision(t, etcd)
	set := mustLockAll(t, c, "b", "c")
	_, err := c.AcquireAll(bounded(t), []string{"a", "b"}, client.Options{Try: true})
	wantLockedBy(t, "the try", err, "set", set.Token())
	if got := revision(t, etcd) - before; got != 1 {
		t.Errorf("got %d commits, want 1", got)
	}
}

// lockEventCounter counts the events of acquisitions and releases.
type lockEventCounter struct {
	client.Observers
	acquired, ended atomic.Int64
}

func (o *lockEventCounter) Acquired(context.Context, []string, time.Duration, error) {
	o.acquired.Add(1)
}
func (o *lockEventCounter) Ended(context.Context, []string, time.Duration, error) { o.ended.Add(1) }

// After a step back, a call ends as any other wait does, and its observer sees one acquisition.
func TestSetEndsAfterAStepBack(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, holder := cluster.Client(t), newClient(t, cluster, "holder")
	var events lockEventCounter
	c := steppingBack(newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: require.Timeout, Observer: &events}))
	held := mustLock(t, holder, "a")

	ctx, expire := withManualDeadline(t)
	waiting := goLockAll(ctx, c, "a", "b")
	awaitStepBack(t, etcd)
	expire()
	wantError(t, "out of time", locktest.Await(t, waiting, "AcquireAll").Err, client.ErrLocked, context.DeadlineExceeded)
	awaitQueue(t, etcd, "a", 1)

	waiting = goLockAll(t.Context(), c, "a", "b")
	awaitStepBack(t, etcd)
	mustUnlock(t, held)
	locktest.AwaitGrant(t, waiting)
	if acquired, ended := events.acquired.Load(), events.ended.Load(); acquired != 2 || ended != 0 {
		t.Errorf("two calls reported %d acquisitions and %d ends, want 2 and 0", acquired, ended)
	}
}

// A set whose claim was broken just before its time to step back must report that, and not join the queues again.
func TestStepBackDoesNotHideABreak(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "set")
	mustLock(t, c, "a")
	goLockAll(t.Context(), c, "a", "b")
	awaitQueue(t, etcd, "a", 2)

	// A second waiter for the same claims lets the test choose that time.
	w := queue.Waiter{Conn: core.Of(c).Conn}
	for _, name := range []string{"a", "b"} {
		q, claims := core.Of(c).Queue(name, keys.Exclusive), queueOf(t, etcd, name)
		last := claims[len(claims)-1]
		w.Queues = append(w.Queues, q)
		w.Entries = append(w.Entries, queue.Entry{Queue: q, Key: string(last.Key), Token: fencing.Token(last.CreateRevision)})
	}
	at := require.Must(queue.Locate(bounded(t), w.Conn, w.Entries, nil, 0))(t)

	require.Must(etcd.Delete(bounded(t), w.Entries[1].Key))(t)
	wantError(t, "Wait", w.Wait(bounded(t), at, time.Nanosecond), queue.ErrClaimGone)
}
