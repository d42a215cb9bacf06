package recipe_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// group runs workers, and knows who works on which partition.
type group struct {
	t       testing.TB
	cluster *clustertest.Cluster
	n       int

	// Set these before a worker joins. By default, the function waits for its context, and then writes.
	maxSilence time.Duration
	work       func(ctx context.Context, owner string, partition int, l *client.Lock) error

	mu     sync.Mutex
	locks  map[int]*client.Lock // by partition
	owners map[int]string
	starts int
}

func newGroup(t testing.TB, cluster *clustertest.Cluster, n int) *group {
	return &group{t: t, cluster: cluster, n: n, locks: map[int]*client.Lock{}, owners: map[int]string{}}
}

// join starts a worker. The function leave stops the worker and waits until it has left the group.
func (g *group) join(cfg client.Config) (leave func()) {
	if cfg.Endpoints == nil {
		cfg.Endpoints = g.cluster.Endpoints()
	}
	c := newClientWith(g.t, cfg)

	ctx, cancel := context.WithCancel(context.Background())
	ended := goCall(func() error {
		orders := recipe.Group{Name: "orders", Partitions: g.n, MaxSilence: g.maxSilence}
		return recipe.Partition(ctx, c, orders, func(ctx context.Context, l *client.Lock, partition int) error {
			g.begin(cfg.Owner, partition, l)
			defer g.end(partition, l)
			if g.work != nil {
				return g.work(ctx, cfg.Owner, partition, l)
			}
			<-ctx.Done()
			if _, err := l.KV().Put(l.Context(), "offset", nil); err != nil && !errors.Is(l.Err(), client.ErrLost) {
				g.t.Errorf("the last write of %v: %v", l.Sequencer(), err)
			}
			return ctx.Err()
		})
	})

	leave = sync.OnceFunc(func() {
		cancel()
		wantError(g.t, "the end of a worker", locktest.Await(g.t, ended, "the end of a worker"), context.Canceled)
	})
	g.t.Cleanup(leave)
	return leave
}

// idle is a partition's function that does nothing.
func idle(ctx context.Context, _ *client.Lock, _ int) error {
	<-ctx.Done()
	return nil
}

func (g *group) begin(owner string, partition int, l *client.Lock) {
	g.mu.Lock()
	defer g.mu.Unlock()
	// The previous holder's function may still be running only if its lock was lost, not if it was released.
	if before := g.locks[partition]; before != nil && !errors.Is(before.Err(), client.ErrLost) {
		g.t.Errorf("%v starts before %v has finished", l.Sequencer(), before.Sequencer())
	}

	g.locks[partition], g.owners[partition] = l, owner
	g.starts++
}

func (g *group) end(partition int, l *client.Lock) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.locks[partition] == l {
		delete(g.locks, partition)
		delete(g.owners, partition)
	}
}

// awaitBalance waits until all partitions are spread evenly over the given number of workers. It returns how many
// partitions have been started since the last call.
//
// Spreading takes seconds of processor time. So the timeout is counted in ticks that this process receives, which leaves
// out the time during which a busy machine does not run the process.
func (g *group) awaitBalance(workers int) (starts int) {
	g.t.Helper()
	isBalanced := func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		load := map[string]int{}
		for _, owner := range g.owners {
			load[owner]++
		}
		shares := slices.Collect(maps.Values(load))
		if len(g.owners) < g.n || len(load) != workers || slices.Max(shares)-slices.Min(shares) > 1 {
			return false
		}
		starts, g.starts = g.starts, 0
		return true
	}

	const interval = 5 * time.Millisecond
	ticks := time.Tick(interval)
	for waited := time.Duration(0); !isBalanced(); waited += interval {
		if waited > require.Timeout {
			g.t.Fatalf("waited %v in vain until the partitions are spread over %d workers", require.Timeout, workers)
		}
		<-ticks
	}
	return starts
}

// rebalance starts 15 workers on 256 partitions. Then one more worker joins and leaves, and another joins and is cut off.
// It returns how long the group took to regain its balance after each change, and the most partitions that any change moved.
func rebalance(t testing.TB, cluster *clustertest.Cluster, ttl time.Duration) (join, exit, death time.Duration, moved int) {
	g := newGroup(t, cluster, 256)
	for i := range 15 {
		// The first worker may have to write 240 offsets at once, which is slow under the race detector.
		defer g.join(client.Config{Owner: fmt.Sprint(i), RequestTimeout: require.Timeout})()
	}
	g.awaitBalance(15)

	timed := func(workers int, change func()) time.Duration {
		began := time.Now()
		change()
		moved = max(moved, g.awaitBalance(workers))
		return time.Since(began)
	}

	var leave func()
	join = timed(16, func() { leave = g.join(client.Config{Owner: "guest", RequestTimeout: require.Timeout}) })
	exit = timed(15, leave)

	proxy := netfault.New(t, cluster.Endpoint(0))
	timed(16, func() {
		leave = g.join(client.Config{Owner: "victim", Endpoints: []string{proxy.Addr()}, TTL: ttl, RequestTimeout: ttl})
	})
	defer leave()
	death = timed(15, proxy.Stall)
	return join, exit, death, moved
}

// BenchmarkRebalance reports the longest times until 256 partitions are balanced among 16 workers. Run it with -benchtime 5x.
func BenchmarkRebalance(b *testing.B) {
	const ttl = 3 * time.Second
	cluster := startCluster(b)
	longest := map[string]float64{}
	for b.Loop() {
		join, exit, death, moved := rebalance(b, cluster, ttl)
		for unit, value := range map[string]float64{
			"s/join": join.Seconds(), "s/exit": exit.Seconds(), "s/death-TTL": (death - ttl).Seconds(), "moved": float64(moved),
		} {
			longest[unit] = max(longest[unit], value)
		}
	}
	for unit, value := range longest {
		b.ReportMetric(value, unit)
	}
}

// A function that is told to stop keeps its lock for as long as it needs to finish.
func TestPartitionIsKeptUntilItsFunctionReturns(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, other := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute}), newClient(t, cluster, "other")

	started, stopping := make(chan struct{}, 2), make(chan *client.Lock, 2)
	finishing, finish := context.WithCancel(t.Context())
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	ended := goCall(func() error {
		orders := recipe.Group{Name: "orders", Partitions: 2}
		return recipe.Partition(ctx, c, orders, func(ctx context.Context, l *client.Lock, _ int) error {
			started <- struct{}{}
			<-ctx.Done()
			stopping <- l
			<-finishing.Done()
			return nil
		})
	})
	locktest.Await(t, started, "the first partition")
	locktest.Await(t, started, "the second partition")

	isKept := func(when string) {
		t.Helper()
		l := locktest.Await(t, stopping, when)
		_, err := other.TryLock(bounded(t), l.Name())
		wantError(t, when+": another client tries the lock", err, client.ErrLocked)
		if _, err := l.KV().Put(l.Context(), "offset", nil); err != nil || l.Err() != nil {
			t.Errorf("%s: got %v from the last write and %v from the lock, want no errors", when, err, l.Err())
		}
	}

	g := newGroup(t, cluster, 2)
	g.join(client.Config{Owner: "next"})
	isKept("a partition moves")
	leave()
	isKept("the worker leaves")
	finish()
	wantError(t, "the end of the worker", locktest.Await(t, ended, "the end of the worker"), context.Canceled)
	g.awaitBalance(1)
}

func TestWorkerComesBack(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	g, operator := newGroup(t, cluster, 4), newClient(t, cluster, "operator")
	g.join(client.Config{Owner: "a"})
	g.awaitBalance(1)

	for _, name := range []string{"orders/@partition-2", "orders/@workers"} {
		require.NoError(t, operator.Break(bounded(t), require.Must(recipe.Leader(bounded(t), operator, name))(t), ""))
		eventually(t, "it has "+name+" again", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return g.starts > 0
		})
		g.awaitBalance(1)
	}
}

func TestWorkersMustAgreeOnTheNumber(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, g, c := cluster.Client(t), newGroup(t, cluster, 4), newClient(t, cluster, "b")
	leave := g.join(client.Config{Owner: "a"})
	g.awaitBalance(1)

	err := recipe.Partition(bounded(t), c, recipe.Group{Name: "orders", Partitions: 8}, idle)
	if !errors.Is(err, recipe.ErrWrongPartitions) || !strings.Contains(err.Error(), "a has 4, and this one 8") {
		t.Errorf("got %v, want ErrWrongPartitions with both numbers", err)
	}
	for _, bad := range []recipe.Group{
		{Name: "other"},
		{Name: "other", Partitions: 4097},
		{Partitions: 1},
		{Name: "other", Partitions: 1, MaxSilence: time.Millisecond},
	} {
		if err := recipe.Partition(bounded(t), c, bad, idle); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%+v: got %v, want it refused", bad, err)
		}
	}
	if starts := g.awaitBalance(1); starts != 0 {
		t.Errorf("%d partitions were restarted, want none", starts)
	}

	leave()
	g = newGroup(t, cluster, 8)
	leave = g.join(client.Config{Owner: "b"})
	g.awaitBalance(1)
	leave()
	awaitQueue(t, etcd, "orders/@workers", 0)
}

func TestGroupLeavesNaturalNamesFree(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	g, c := newGroup(t, cluster, 4), newClient(t, cluster, "b")
	for _, name := range []string{"orders", "orders/3", "orders/workers"} {
		mustLock(t, c, name)
	}

	g.join(client.Config{Owner: "a"})
	g.awaitBalance(1)
	_, err := c.TryLock(bounded(t), recipe.Group{Name: "orders"}.LockName(3))
	wantError(t, "the lock of partition 3", err, client.ErrLocked)
}
