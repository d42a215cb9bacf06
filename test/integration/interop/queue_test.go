//go:build system && linux

package interop

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/fencelock/fencelock/client"
)

// way is one way to take a lock. begin prepares a contender with its own lease; the
// returned function waits for the lock and returns a function that releases it.
type way struct {
	name  string
	begin func(t *testing.T, s server, name string) acquire
}

type (
	acquire func(context.Context) (release, error)
	release func(context.Context) error
)

var (
	ours      = way{"ours", beginOurs((*client.Client).Lock)}
	ourShared = way{"ours, shared", beginOurs(lockShared)}
)

func lockShared(c *client.Client, ctx context.Context, name string) (*client.SharedLock, error) {
	return c.AcquireShared(ctx, name, client.Options{})
}

// beginOurs adapts a method of our client to the begin function of a way.
func beginOurs[L interface{ Unlock(context.Context) error }](
	lock func(*client.Client, context.Context, string) (L, error),
) func(*testing.T, server, string) acquire {
	return func(t *testing.T, s server, name string) acquire {
		c := s.newClient(t, "")
		return func(ctx context.Context) (release, error) {
			l, err := lock(c, ctx, name)
			return func(ctx context.Context) error { return l.Unlock(ctx) }, err
		}
	}
}

// leaseTTL is the TTL of foreign contenders, in seconds: longer than any test.
const leaseTTL = 600

func beginMutex(t *testing.T, s server, name string) acquire {
	session, err := concurrency.NewSession(s.newEtcd(t, ""), concurrency.WithTTL(leaseTTL))
	must(t, "etcd's session", err)
	t.Cleanup(func() { _ = session.Close() })
	return func(ctx context.Context) (release, error) {
		m := concurrency.NewMutex(session, queueOf(name))
		return m.Unlock, m.Lock(ctx)
	}
}

func beginV3Lock(t *testing.T, s server, name string) acquire {
	etcd := s.newEtcd(t, "")
	lease, err := etcd.Grant(stepContext(t), leaseTTL)
	must(t, "grant", err)

	service := v3lockpb.NewLockClient(etcd.ActiveConnection())
	return func(ctx context.Context) (release, error) {
		held, err := service.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(queueOf(name)), Lease: int64(lease.ID)})
		return func(ctx context.Context) error {
			return errOf(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.GetKey()}))
		}, err
	}
}

// contender asks for a lock in the background.
type contender struct {
	way   string
	held  atomic.Bool
	ended chan struct{} // closed when it holds the lock, or never will
	free  release
	err   error
}

func startContender(t *testing.T, s server, w way, name string) *contender {
	t.Helper()
	lock := w.begin(t, s, name)

	ctx, cancel := context.WithCancel(context.Background())
	c := &contender{way: w.name, ended: make(chan struct{})}
	go func() {
		defer close(c.ended)
		c.free, c.err = lock(ctx)
		c.held.Store(c.err == nil)
	}()

	t.Cleanup(func() {
		cancel()
		<-c.ended
	})
	return c
}

func (c *contender) awaitLock(t *testing.T) {
	t.Helper()
	receive(t, c.ended)
	must(t, c.way, c.err)
}

func (c *contender) wantWaiting(t *testing.T) {
	t.Helper()
	select {
	case <-c.ended:
		t.Fatalf("%s: got error %v or the lock, want it to wait", c.way, c.err)
	case <-time.After(waitWindow):
	}
}

func (c *contender) release(t *testing.T) {
	t.Helper()
	c.held.Store(false)
	must(t, c.way+": unlock", c.free(stepContext(t)))
}

// All contenders share one queue. Package client tests the effects of one foreign client.
func TestQueue(t *testing.T) {
	onMember(t, func(t *testing.T, s server) {
		mutex := way{"concurrency.Mutex", beginMutex}
		t.Run("in turn", func(t *testing.T) { testInTurn(t, s, []way{ours, mutex, {"v3lock", beginV3Lock}, mutex}) })
	})
}

// testInTurn queues waiters that lock in four different ways. It checks that each holds the lock alone and in
// turn, whichever way its predecessor used. Only adjacent shared holders hold the lock together.
func testInTurn(t *testing.T, s server, ways []way) {
	const name = "orders/1"
	etcd := s.newEtcd(t, "")
	first := mustLock(t, s.newClient(t, ""), name)

	var line []*contender
	// Every way comes after every way, itself included (a de Bruijn sequence).
	for _, n := range []int{0, 0, 1, 0, 2, 0, 3, 1, 1, 2, 1, 3, 2, 2, 3, 3, 0, 4, 4, 1, 4, 2} {
		line = append(line, startContender(t, s, append(ways, ourShared)[n], name))
		awaitQueue(t, etcd, name, len(line)+1)
	}
	line[0].wantWaiting(t)

	mustUnlock(t, first)
	for from := 0; from < len(line); {
		to := from + 1
		for to < len(line) && line[from].way == ourShared.name && line[to].way == ourShared.name {
			to++
		}
		for _, c := range line[from:to] {
			c.awaitLock(t)
		}

		for ; from < to; from++ {
			for i, c := range line {
				if c.held.Load() != (i >= from && i < to) {
					t.Fatalf("%s (number %d) holds: %v, while it is the turn of %d to %d", c.way, i, c.held.Load(), from, to-1)
				}
			}
			line[from].release(t)
		}
	}
	awaitQueue(t, etcd, name, 0)
}
