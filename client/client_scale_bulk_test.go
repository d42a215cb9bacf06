//go:build long && (!race || release)

package client_test

import (
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Idle locks cost no requests once they are watched, however many there are, and the loss of one is
// still noticed. The client spreads them over several sessions.
func TestIdleLocksAreCheap(t *testing.T) {
	cluster := startMember(t)
	var requests atomic.Int64
	count := onCall(func(any) { requests.Add(1) })
	cfg := client.Config{Endpoints: cluster.Endpoints(), DialOptions: count, TTL: time.Minute, RequestTimeout: require.Timeout}
	c := newClientWith(t, cfg)

	var held []*client.Lock
	for len(held) < 10_000 {
		var batch [20]<-chan locktest.Result[*client.Lock]
		for i := range batch {
			batch[i] = goLock(t.Context(), c, fmt.Sprint("idle/", len(held)+i))
		}
		for _, asked := range batch {
			held = append(held, locktest.AwaitGrant(t, asked))
		}
	}

	breaker := newClient(t, cluster, "breaker")
	before := requests.Load()
	for _, l := range held[:3] {
		mustBreak(t, breaker, l.Sequencer().Lock, l.Sequencer().Token)
		locktest.Await(t, l.Done(), "the loss")
	}
	if got := requests.Load() - before; got > 300 { // each claim is read once, a hundred at a time
		t.Errorf("%d requests to notice three breaks, want about 100 at most", got)
	}
}

// shortLocks returns how many locks each case of TestShortLocksLeaveNothing takes. For a
// million, set FENCELOCK_TEST_SHORT_LOCKS=1000000.
func shortLocks(t *testing.T) int {
	text, set := os.LookupEnv("FENCELOCK_TEST_SHORT_LOCKS")
	if !set {
		return 10_000
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1000 {
		t.Fatalf("FENCELOCK_TEST_SHORT_LOCKS=%q: want a number, at least 1000", text)
	}
	return n
}

// A client takes many short locks, either with a new name each time or with a few names. Memory use levels off (member and
// client share this process), and so does the number of keys, leases and goroutines. The test compacts the history from
// time to time, as a member does every five minutes.
func TestShortLocksLeaveNothing(t *testing.T) {
	t.Run("names once", func(t *testing.T) { shortLocksLeaveNothing(t, math.MaxInt) })
	t.Run("few names", func(t *testing.T) { shortLocksLeaveNothing(t, 5) })
}

func shortLocksLeaveNothing(t *testing.T, names int) {
	cluster := startMember(t)
	etcd := cluster.Client(t)
	// The machine may be busy for a long time.
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: require.Timeout, TTL: time.Minute})

	const stages = 10
	n := shortLocks(t) / stages
	var heaps [stages]uint64
	var routines [stages]int
	for stage := range stages {
		lockMany(t, c, stage*n, n, names)
		compact(t, etcd)
		heaps[stage], routines[stage] = heapNow(), runtime.NumGoroutine()
		t.Logf("after %d locks: heap %.1f MiB, %d goroutines", (stage+1)*n, float64(heaps[stage])/(1<<20), routines[stage])
	}

	const slack = 6 << 20 // buffers come and go
	if first, last := heaps[stages/2-1], heaps[stages-1]; last > first+slack {
		t.Errorf("the heap went from %d bytes after half of the locks to %d after all", first, last)
	}
	if first, last := routines[0], routines[stages-1]; last > first+20 {
		t.Errorf("%d goroutines after the first locks, %d after the last", first, last)
	}
	if left := claimsUnder(t, etcd, "") - claimsUnder(t, etcd, keys.AuditKey); left > 0 {
		t.Errorf("%d keys left, want none but the session's seal", left)
	}
	if leases, err := etcd.Leases(t.Context()); err != nil || len(leases.Leases) != 1 {
		t.Errorf("got the leases %v, %v, want only that of the session", leases, err)
	}
}

// lockMany takes and releases n locks in several goroutines, starting with the i-th name.
func lockMany(t *testing.T, c *client.Client, i, n, names int) {
	t.Helper()
	var next atomic.Int64
	var locking sync.WaitGroup
	for range 16 {
		locking.Go(func() {
			for k := next.Add(1); k <= int64(n) && !t.Failed(); k = next.Add(1) {
				l, err := c.Lock(context.Background(), fmt.Sprint("order/", (i+int(k))%names))
				if err == nil {
					err = l.Unlock(context.Background())
				}
				if err != nil {
					t.Errorf("lock and unlock: %v", err)
				}
			}
		})
	}
	locking.Wait()
}

func heapNow() uint64 {
	runtime.GC()
	runtime.GC() // frees what the finalizers have released
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}
