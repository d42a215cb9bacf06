package recipe_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe/internal/assign"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

// longTTL outlasts a test, so what a test sees does not come from an expiry.
const longTTL = 10 * time.Minute

// crashing starts a worker, and returns a function that cuts it off until the end of the test.
func (g *group) crashing(owner string) (crash func()) {
	proxy := netfault.New(g.t, g.cluster.Endpoint(0))
	g.join(client.Config{Owner: owner, Endpoints: []string{proxy.Addr()}, TTL: longTTL})
	g.t.Cleanup(proxy.Pass)
	return proxy.Stall
}

// awaitShare waits until the workers whose names begin with prefix work on so many partitions.
func (g *group) awaitShare(prefix string, want int) {
	g.t.Helper()
	eventually(g.t, limit, fmt.Sprintf("the workers %q have %d partitions", prefix, want), func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		got := 0
		for _, owner := range g.owners {
			if strings.HasPrefix(owner, prefix) {
				got++
			}
		}
		return got == want
	})
}

func TestCrashLoopCostsOneShare(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g, observer := newGroup(t, cluster, 12), member(t, cluster, "observer")
	for i := range 3 {
		g.join(client.Config{Owner: fmt.Sprint("healthy", i), TTL: longTTL})
	}
	crash := g.crashing("life0")
	g.balanced(4)
	for life := 1; life <= 3; life++ {
		crash()
		owner := fmt.Sprint("life", life)
		crash = g.crashing(owner)
		g.awaitRoster(observer, func(roster assign.Roster) bool {
			last := roster[len(roster)-1]
			if last.Owner != owner || answers(roster) != 4 {
				return false
			}
			if last.Role != assign.Joining || roster.Admits(last.Status) {
				t.Fatalf("%s gets a share while the first life still has one", owner)
			}
			return true
		})
		g.awaitShare("healthy", 9)
	}
}

// awaitRoster waits until the roster fulfills a condition.
func (g *group) awaitRoster(observer *client.Client, holds func(assign.Roster) bool) {
	g.t.Helper()
	for holders, err := range observer.WatchHolders(bounded(g.t), "orders/@workers") {
		var claims []assign.Worker
		for _, c := range must(holders, err)(g.t) {
			claims = append(claims, assign.Parse(int64(c.Token), c.Owner, c.Value))
		}
		if holds(assign.NewRoster(claims)) {
			return
		}
	}
	g.t.Fatal("the roster has not reached the expected state")
}

// answers returns how many workers have answered the latest roll call.
func answers(roster assign.Roster) (n int) {
	for _, w := range roster {
		if w.Seen == roster.Digest() {
			n++
		}
	}
	return n
}

// The next life of a worker in a crash loop may die at its first call, so it must not be the next to try.
func TestDeadWorkersPartitionsGoToTheOthersFirst(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g, observer, etcd := newGroup(t, cluster, 32), member(t, cluster, "observer"), cluster.Client(t)
	g.join(client.Config{Owner: "healthy", TTL: longTTL})
	crash := g.crashing("life0")
	g.balanced(2)
	crash()
	g.join(client.Config{Owner: "life1", TTL: longTTL})
	g.awaitRoster(observer, func(roster assign.Roster) bool { return len(roster) == 3 && answers(roster) == 2 })

	g.mu.Lock()
	maps.DeleteFunc(g.locks, func(partition int, _ *client.Lock) bool { return g.owners[partition] == "life0" })
	g.mu.Unlock()
	expired := time.Now()
	leases := map[int64]bool{} // it may have died while it was replacing its claim, and so have two
	for _, claim := range queueOf(t, etcd, "orders/@workers") {
		if bytes.Contains(claim.Value, []byte("life0")) {
			leases[claim.Lease] = true
		}
	}
	for lease := range leases {
		must(etcd.Revoke(bounded(t), clientv3.LeaseID(lease)))(t)
	}

	// Only its role shows that it has a share. It also takes partitions earlier if the healthy worker is slow to answer.
	g.awaitRoster(observer, func(roster assign.Roster) bool { return len(roster) == 2 && roster[1].Role == assign.Working })
	if took := time.Since(expired); took < assign.SettleTime {
		t.Errorf("the next life has its share after %v, want %v at the earliest", took, assign.SettleTime)
	}
	g.awaitShare("life1", 16)
}

// The others still avoid their partitions, and a new worker avoids none. It may be in a crash loop, though.
func TestNewWorkerGetsOneShareAfterAllHaveFailed(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g, observer := newGroup(t, cluster, 12), member(t, cluster, "observer")
	var down atomic.Bool
	down.Store(true)
	g.work = func(ctx context.Context, owner string, _ int, _ *client.Lock) error {
		for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
			if down.Load() && owner != "new" {
				return errors.New("the database is down")
			}
		}
		return nil
	}
	for i := range 2 {
		g.join(client.Config{Owner: fmt.Sprint("old", i), TTL: longTTL, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	}
	all := assign.Set{0xff, 0x0f}
	g.awaitRoster(observer, func(roster assign.Roster) bool {
		return len(roster) == 2 && bytes.Equal(roster[0].Avoids, all) && bytes.Equal(roster[1].Avoids, all)
	})
	down.Store(false)
	g.awaitRoster(observer, func(roster assign.Roster) bool {
		for partition := range g.n {
			if !roster[0].Keeps.Has(partition) && !roster[1].Keeps.Has(partition) {
				return false
			}
		}
		return true
	})

	g.join(client.Config{Owner: "new", TTL: longTTL})
	g.awaitRoster(observer, func(roster assign.Roster) bool { return len(roster) == 3 && roster[2].Keeps != nil })
	g.awaitShare("new", 4)
	g.awaitShare("old", 8)

	down.Store(true) // the others keep only what works
	g.awaitShare("new", 12)
}

// The partitions of a worker that is gone do not wait for another one that has died, and is still in the group.
func TestPartitionsPassOverADeadWorker(t *testing.T) {
	t.Parallel()
	g := newGroup(t, oneMember(t), 12)
	g.join(client.Config{Owner: "healthy", TTL: longTTL})
	leave, crash := g.join(client.Config{Owner: "gone", TTL: longTTL}), g.crashing("dead")
	g.balanced(3)
	crash()
	leave()
	g.awaitShare("healthy", 8)
}

func TestSlowStopKeepsOnlyItsOwnPartition(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g := newGroup(t, cluster, 8)
	finishing, finish := context.WithCancel(t.Context())
	defer finish()
	slow := make(chan struct{}, 1)
	g.work = func(ctx context.Context, owner string, _ int, _ *client.Lock) error {
		<-ctx.Done()
		if owner == "slow" {
			select {
			case slow <- struct{}{}:
				<-finishing.Done()
			default:
			}
		}
		return nil
	}
	leaveNext := g.join(client.Config{Owner: "next", TTL: longTTL})
	g.balanced(1)
	leave := g.join(client.Config{Owner: "slow", TTL: longTTL})
	g.balanced(2)
	left := goCall(func() error { leave(); return nil })
	g.awaitShare("next", 7)

	leaveNext()
	next := g.renumber(9)
	finish()
	_ = receive(t, left, "the end of the slow worker")
	next.balanced(1)
}

// logged collects what a logger writes.
type logged struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logged) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logged) has(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), text)
}

func TestPoisonedPartitionIsRetriedWhileTheRestGoOn(t *testing.T) {
	t.Parallel()
	g, log := newGroup(t, oneMember(t), 8), new(logged)
	calls := map[string][]time.Time{} // for the poisoned partition; under g.mu
	g.work = func(ctx context.Context, owner string, partition int, l *client.Lock) error {
		if partition != 3 {
			return idle(ctx, l, partition)
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if ctx.Err() == nil {
			calls[owner] = append(calls[owner], time.Now())
		}
		if owner == "panics" {
			panic("message 17")
		}
		return errors.New("message 18")
	}
	for _, owner := range []string{"panics", "fails"} {
		g.join(client.Config{Owner: owner, TTL: longTTL, Logger: slog.New(slog.NewTextHandler(log, nil))})
	}
	eventually(t, limit, "both workers have retried it", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(calls["panics"]) >= 3 && len(calls["fails"]) >= 3
	})
	g.awaitShare("", 7)
	if !log.has("panic: message 17") || !log.has("message 18") || !log.has("lock=orders/@partition-3") {
		t.Error("the log lacks the panic, the error or the partition")
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for owner, at := range calls {
		if took := at[2].Sub(at[0]); took < 500*time.Millisecond {
			t.Errorf("the worker that %s has called it three times in %v, want a back-off", owner, took)
		}
	}
}

func TestPartitionsLeaveAWorkerWhereTheyFail(t *testing.T) {
	t.Parallel()
	g := newGroup(t, oneMember(t), 8)
	sickness, fallSick := context.WithCancel(t.Context())
	defer fallSick()
	g.work = func(ctx context.Context, owner string, partition int, l *client.Lock) error {
		if owner != "sick" {
			return idle(ctx, l, partition)
		}
		select {
		case <-sickness.Done():
		case <-ctx.Done():
		}
		return errors.New("disk full")
	}
	g.join(client.Config{Owner: "healthy", TTL: longTTL})
	g.join(client.Config{Owner: "sick", TTL: longTTL, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	g.balanced(2)
	fallSick()
	g.awaitShare("healthy", 8)
}

func TestPartitionsLeaveAWorkerWhereTheyHang(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g := newGroup(t, cluster, 4)
	g.maxSilence = time.Second
	hanging, wake := context.WithCancel(t.Context())
	defer wake()
	g.work = func(ctx context.Context, owner string, _ int, _ *client.Lock) error {
		if owner == "hangs" {
			<-hanging.Done()
		}
		for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
			fencing.Progress(ctx)
		}
		return nil
	}
	log := new(logged)
	leave := g.join(client.Config{Owner: "hangs", TTL: longTTL, Logger: slog.New(slog.NewTextHandler(log, nil))})
	g.balanced(1)
	leaveHealthy := g.join(client.Config{Owner: "healthy", TTL: longTTL})
	g.awaitShare("healthy", 4)
	eventually(t, limit, "it is reported", func() bool { return log.has("outlasted its lock") && log.has("1s without progress") })
	g.awaitShare("healthy", 4)

	leave() // although its calls have not returned
	leaveHealthy()
	next := g.renumber(9)
	wake()
	next.balanced(1)
}

// renumber starts a worker with a different number of partitions, and returns its group once it is waiting for the old workers.
func (g *group) renumber(n int) *group {
	g.t.Helper()
	next, log := newGroup(g.t, g.cluster, n), new(logged)
	next.join(client.Config{Owner: "renumbered", TTL: longTTL, Logger: slog.New(slog.NewTextHandler(log, nil))})
	eventually(g.t, limit, "the new worker waits", func() bool { return log.has("a different number of partitions") })
	next.awaitShare("", 0)
	return next
}

func TestNewNumberWaitsForDeadWorkers(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	g, etcd := newGroup(t, cluster, 4), cluster.Client(t)
	crash := g.crashing("dead")
	g.balanced(1)
	crash()
	leases := map[clientv3.LeaseID]bool{}
	for _, claim := range must(etcd.Get(bounded(t), "fencelock/lock/orders/", clientv3.WithPrefix()))(t).Kvs {
		if claim.Lease != 0 {
			leases[clientv3.LeaseID(claim.Lease)] = true
		}
	}
	next := g.renumber(8)
	for lease := range leases {
		must(etcd.Revoke(bounded(t), lease))(t)
	}
	next.balanced(1)
}
