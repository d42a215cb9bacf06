package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// txnCounter counts a client's transactions.
type txnCounter struct {
	clientv3.KV
	n atomic.Int64
}

func (c *txnCounter) Txn(ctx context.Context) clientv3.Txn {
	c.n.Add(1)
	return c.KV.Txn(ctx)
}

func (c *txnCounter) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	c.n.Add(1)
	return c.KV.Get(ctx, key, opts...)
}

// If a session's seal is below the prefix, the watch itself shows how its claims end.
// Otherwise, one request explains many ends.
func TestWatchDoesNotReadForEachRelease(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	watcher := member(t, cluster, "watcher")
	reads := &txnCounter{KV: core.Of(watcher).Etcd().KV}
	core.Of(watcher).Etcd().KV = reads
	near, far := member(t, cluster, "near"), member(t, cluster, "far")
	unlock(t, hold(t, far, "elsewhere"))
	w := watchLocks(t, watcher, near, "jobs/")
	var names []string
	for i := range 50 {
		names = append(names, fmt.Sprint("jobs/", i))
	}
	for c, most := range map[*client.Client]int64{near: 0, far: 5} { // 1, unless the request is hedged
		reads.n.Store(0)
		unlock(t, holdAll(t, c, names...))
		told := strings.Join(w.until(t, near, "jobs/"+last), "\n")
		if released := strings.Count(told, "released"); released != len(names) || reads.n.Load() > most {
			t.Errorf("got %d releases with %d reads, want %d with at most %d", released, reads.n.Load(), len(names), most)
		}
	}
}

// A loop that does not take its events is told that it has missed some. Until then, it gets
// all of them.
func TestWatchDropsASlowLoop(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	watcher := member(t, cluster, "watcher")
	lease := newLease(t, etcd)
	var watching context.Context
	core.Of(watcher).Etcd().Watcher = &beforeWatch{Watcher: core.Of(watcher).Etcd().Watcher, call: func(ctx context.Context) {
		watching = ctx
		putClaim(t, etcd, lease, "large", 0, keys.ClaimValue{})
	}}
	got := 0
	for e, err := range watcher.Watch(bounded(t), "") {
		if err != nil {
			mustBe(t, "Watch", err, client.ErrFellBehind)
			break
		}
		if !strings.HasSuffix(e.Claim.Key, fmt.Sprint("-", got)) || len(e.Claim.Owner) > 2000 {
			t.Errorf("event %d is of %s, with an owner of %d bytes; want the next claim, abridged", got, e.Claim.Key, len(e.Claim.Owner))
		}
		got++
		for n := 1; watching.Err() == nil; n++ {
			if n > 40 {
				t.Fatal("40 MiB of events wait for the loop, and the watch goes on")
			}
			putClaim(t, etcd, lease, "large", n, keys.ClaimValue{Owner: strings.Repeat("x", 1<<20)})
		}
	}
	if got < 8 {
		t.Errorf("got %d events, want those that were waiting", got)
	}
	noWatchIsLeft(t)
}

// The seal is outside the prefix, so the history has to explain the ends: more of them than a member
// allows reads of one seal in a transaction.
func TestWatchExplainsManyEndsOfOneSession(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	watcher, near := member(t, cluster, "watcher"), member(t, cluster, "near")
	far := session(t, member(t, cluster, "far"), time.Minute)
	unlock(t, hold(t, far, "elsewhere"))
	var names []string
	for i := range 50 {
		names = append(names, fmt.Sprint("jobs/", i))
	}
	holdAll(t, far, names...)
	w := watchLocks(t, watcher, near, "jobs/")
	revoke(t, cluster.Client(t), far)
	told := strings.Join(w.until(t, near, "jobs/"+last), "\n")
	if got := strings.Count(told, "lost"); got != len(names) {
		t.Errorf("got %d losses, want %d:\n%s", got, len(names), told)
	}
}
