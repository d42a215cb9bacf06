//go:build long

package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// fill puts n values of valueSize bytes under a prefix, and stops early if the store is full.
func fill(t *testing.T, etcd *clientv3.Client, prefix string, n int) (full bool) {
	t.Helper()
	value := strings.Repeat("x", valueSize)
	for i := range n {
		_, err := etcd.Put(clitest.Context(t), fmt.Sprintf("%s/%d", prefix, i), value)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			return true
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return false
}

// If the store is full, holders keep their locks, the errors say what to do, and one
// command solves the problem as soon as there is something to delete.
func TestFullStore(t *testing.T) {
	members := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) { cfg.Quota = 16 << 20 }})
	c, etcd := clitest.At(members.Endpoints()...), members.Client(t)
	c.Run("alarm", "list", "-o", "json").Want(t, app.ExitOK).Prints(t, "[]\n")
	c.Run("alarm", "clear").Want(t, app.ExitOK)

	holder := clitest.NewClient(t, members.Endpoints())
	session, err := holder.NewSession(clitest.Context(t), 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	held, err := session.Lock(clitest.Context(t), "held")
	if err != nil {
		t.Fatal(err)
	}
	other := clitest.Lock(t, holder, "other")
	if _, err := held.KV().Put(clitest.Context(t), "k", []byte("v")); err != nil {
		t.Fatal(err)
	}

	if !fill(t, etcd, "ballast", 200) {
		t.Fatal("the store does not get full")
	}
	began := time.Now()
	if out := c.Run("alarm", "list").Want(t, app.ExitOK).Stdout; !strings.Contains(out, "NOSPACE") {
		t.Errorf("alarm list %q, want NOSPACE", out)
	}

	_, err = holder.TryLock(clitest.Context(t), "new")
	if err == nil || !strings.Contains(err.Error(), "store is full") || !strings.Contains(err.Error(), "fencelock alarm clear") {
		t.Errorf("a new lock: got %v, want that the store is full, and what to do", err)
	}
	c.Run("kv", "put", "held", "k", "w", "--sequencer", held.Sequencer().String()).Want(t, app.ExitUncertain, "store is full")
	c.Run("kv", "get", "held", "k", "--sequencer", held.Sequencer().String()).Want(t, app.ExitOK)
	c.Run("kv", "del", "held", "k", "--sequencer", held.Sequencer().String()).Want(t, app.ExitUncertain, "store purge")
	if err := other.Unlock(clitest.Context(t)); err != nil {
		t.Errorf("unlock while the store is full: %v", err)
	}
	refill(t, c, etcd)

	await(t, "12 s, longer than the lock's TTL", func() bool { return time.Since(began) > 12*time.Second })
	if err := held.Err(); err != nil {
		t.Errorf("held while the store was full, and renewed: %v", err)
	}

	if _, err := etcd.Delete(clitest.Context(t), "ballast", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	leader := members.Leader(t.Context())
	list := clitest.Decode(t, c.Run("alarm", "clear", "-o", "json").Want(t, app.ExitOK).Stdout).([]any)
	if len(list) != 3 || list[2].(map[string]any)["name"] != fmt.Sprint("m", leader) {
		t.Errorf("alarm clear prints %v, want three members, and the leader m%d last", list, leader)
	}
	if members.Leader(t.Context()) == leader {
		t.Error("the leader was defragmented while it led")
	}

	c.Run("alarm", "list", "-o", "json").Want(t, app.ExitOK).Prints(t, "[]\n")
	clitest.Lock(t, holder, "new")
	if err := held.Unlock(clitest.Context(t)); err != nil {
		t.Errorf("unlock at the end: %v", err)
	}
}

// refill repeatedly fills the space that "alarm clear" frees, until the command frees too little
// to clear the alarm.
func refill(t *testing.T, c clitest.Caller, etcd *clientv3.Client) {
	t.Helper()
	for i := range 10 {
		r := c.Run("alarm", "clear")
		if r.Code != app.ExitOK {
			r.Want(t, app.ExitFailure, "the alarm stays", "--quota")
			return
		}
		if !fill(t, etcd, fmt.Sprintf("ballast/%d", i), 200) {
			t.Fatal("the store does not get full")
		}
	}
	t.Error("the alarm was cleared, although the store was full of data")
}

// fragmentStore makes the store large and mostly empty on all members.
func fragmentStore(t *testing.T, etcd *clientv3.Client) {
	t.Helper()
	fill(t, etcd, "ballast", 160)

	r, err := etcd.Delete(clitest.Context(t), "ballast", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := etcd.Compact(clitest.Context(t), r.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}

	await(t, "the pages are free", func() bool {
		for _, endpoint := range etcd.Endpoints() {
			s, err := etcd.Status(clitest.Context(t), endpoint)
			if err != nil || s.DbSizeInUse > 160*valueSize/4 { // not relative to the total size, because some members shrink at once
				return false
			}
		}
		return true
	})
}

// startWorkers starts workers that each hold a lock with a TTL of 5 s and compete for another lock, until stop
// is called. Any loss fails the test.
func startWorkers(t *testing.T, endpoints []string) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(clitest.Context(t))
	var all sync.WaitGroup
	c := clitest.NewClient(t, endpoints)

	for i := range 4 {
		s, err := c.NewSession(ctx, 5*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		held, err := s.Lock(ctx, fmt.Sprintf("held/%d", i))
		if err != nil {
			t.Fatal(err)
		}

		all.Go(func() {
			for ctx.Err() == nil {
				passAround(ctx, t, s)
			}
			if err := held.Unlock(context.Background()); err != nil {
				t.Errorf("a lock that was held throughout: %v", err)
			}
		})
	}
	return func() { cancel(); all.Wait() }
}

func passAround(ctx context.Context, t *testing.T, s *client.Session) {
	l, err := s.Lock(ctx, "passed/around")
	if err != nil {
		if ctx.Err() == nil {
			t.Errorf("lock: %v", err)
		}
		return
	}
	if err := l.Unlock(context.Background()); err != nil {
		t.Errorf("unlock: %v", err)
	}
}

// Members defragment themselves, one at a time, and do not lose any lock with a TTL of 5 s.
func TestScheduledDefrag(t *testing.T) {
	members := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) {
		cfg.Defrag = cluster.Defrag{Every: 4 * time.Second, Share: .5, Least: 8 << 20}
	}})
	etcd := members.Client(t)
	stop := startWorkers(t, members.Endpoints())

	fragmentStore(t, etcd)
	c := clitest.At(members.Endpoints()...)
	await(t, "every member has shrunk", func() bool {
		state := clitest.Decode(t, c.Run("status", "-o", "json").Stdout).(map[string]any)
		for _, e := range state["members"].([]any) {
			if e.(map[string]any)["db_size"].(float64) > 8<<20 {
				return false
			}
		}
		return true
	})

	stop()
	await(t, "the turn is given back", func() bool {
		const defragLease = 0x66656e6365646566 // see package maintenance
		ttl, err := etcd.TimeToLive(clitest.Context(t), defragLease)
		return err == nil && ttl.TTL < 0
	})
}
