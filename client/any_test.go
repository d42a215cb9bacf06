package client_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func anyOf(n int) client.Request {
	r := client.Request{Any: true, Try: true}
	for i := range n {
		r.Names = append(r.Names, fmt.Sprint("devices/", i))
	}
	return r
}

func TestAnyTakesOneFreeLock(t *testing.T) {
	t.Parallel()
	cluster, request := oneMember(t), anyOf(client.MaxLocks)
	etcd, c := cluster.Client(t), member(t, cluster, "a")
	must(member(t, cluster, "b").Acquire(bounded(t), client.Request{Names: request.Names[8:]}))(t)

	var callers []<-chan result[*client.Lock]
	for range 8 {
		callers = append(callers, start(func() (*client.Lock, error) { return c.Acquire(t.Context(), request) }))
	}
	var last *client.Lock
	var taken []string
	for _, caller := range callers {
		last = granted(t, caller)
		taken = append(taken, last.Names()...)
		must(last.KV().Put(t.Context(), "k", nil))(t)
	}
	if slices.Sort(taken); !slices.Equal(taken, request.Names[:8]) {
		t.Errorf("got %q, want each of the free locks once", taken)
	}
	mustBe(t, "all are taken", second(c.Acquire(bounded(t), request)), client.ErrLocked)
	for _, name := range request.Names {
		awaitQueue(t, etcd, name, 1)
	}

	last.UnlockAsync()
	if next := must(c.Acquire(bounded(t), request))(t); next.Name() != last.Name() || next.Token() <= last.Token() {
		t.Errorf("got %v after %v, want the next token of that lock", next.Sequencer(), last.Sequencer())
	}
}

func TestAnyFindsItsClaimAfterALostAnswer(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	var f grpcfault.Injector
	etcd, c := cluster.Client(t), connect(t, client.Config{Etcd: through(t, &f, cluster), RequestTimeout: limit})
	unlock(t, hold(t, c, "devices/0")) // starts the session
	for _, fault := range []grpcfault.Fault{grpcfault.Drop, grpcfault.LoseAnswer, grpcfault.Duplicate} {
		f.Set(1, grpcfault.Writes, fault)
		l := must(c.Acquire(bounded(t), anyOf(4)))(t)
		awaitQueue(t, etcd, l.Name(), 1)
		unlock(t, l)
		if free := must(c.FreeLocks(t.Context(), anyOf(4).Names))(t); len(free) != 4 {
			t.Errorf("only %q are free, want all", free)
		}
	}
}

// The caller gives up while it does not know which of the claims was put.
func TestAnyLeavesNoClaimBehind(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	var f grpcfault.Injector
	c := connect(t, client.Config{Etcd: through(t, &f, cluster), TTL: time.Hour, RequestTimeout: limit})
	unlock(t, hold(t, c, "devices/0")) // starts the session
	ctx, cancel := context.WithCancel(t.Context())
	f.Set(1, grpcfault.Writes, func(r grpcfault.Request) error {
		cancel()
		return grpcfault.LoseAnswer(r)
	})
	mustBe(t, "Acquire", second(c.Acquire(ctx, anyOf(4))), context.Canceled)
	must(member(t, cluster, "b").Acquire(bounded(t), client.Request{Names: anyOf(4).Names}))(t)
}

func TestAnyRefusesToWaitOrShare(t *testing.T) {
	t.Parallel()
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	for _, r := range []client.Request{
		{Names: []string{"a", "b"}, Any: true},
		{Names: []string{"a"}, Any: true, Try: true, Mode: client.Shared},
	} {
		if _, err := c.Acquire(bounded(t), r); err == nil || !strings.Contains(err.Error(), "Any requires Try") {
			t.Errorf("%+v: got %v, want a refusal", r, err)
		}
	}
}

func TestReleaseWithFollowsOnlyAGrant(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd, c := cluster.Client(t), member(t, cluster, "a")
	permit := must(c.Semaphore("devices", 1).Acquire(bounded(t)))(t)
	hold(t, member(t, cluster, "b"), "taken")
	refused := client.Request{Names: []string{"taken"}, Try: true, ReleaseWith: permit}
	mustBe(t, "a request that is refused", second(c.Acquire(bounded(t), refused)), client.ErrLocked)
	require.NoError(t, permit.Err())

	unlock(t, must(c.Acquire(bounded(t), client.Request{Names: []string{"free"}, ReleaseWith: permit}))(t))
	mustBe(t, "the permit", permit.Err(), client.ErrNotHeld)
	awaitClaims(t, etcd, permitPrefix("devices"), 0)
}
