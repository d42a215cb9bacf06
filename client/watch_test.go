package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/core"
)

// rootAndClerk starts a member that requires a login, and returns two clients. The clerk's
// role may only read the keys of locks.
func rootAndClerk(t *testing.T) (root, clerk *client.Client) {
	t.Helper()
	cluster := oneMember(t)
	etcd, ctx := cluster.Client(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, user := range []string{"root", "clerk"} {
		must(etcd.RoleAdd(ctx, user))
		must(etcd.UserAdd(ctx, user, user))
		must(etcd.UserGrantRole(ctx, user, user))
	}
	end := clientv3.GetPrefixRangeEnd("fencelock/")
	must(etcd.RoleGrantPermission(ctx, "clerk", "fencelock/", end, clientv3.PermissionType(clientv3.PermRead)))
	must(etcd.AuthEnable(ctx))
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "root"}),
		connect(t, client.Config{Endpoints: cluster.Endpoints(), Username: "clerk", Password: "clerk"})
}

// A Watch that may no longer be resumed returns the reason, and does not try forever.
func TestWatchWithoutPermission(t *testing.T) {
	t.Parallel()
	root, c := rootAndClerk(t)
	ctx := t.Context()
	core.Of(c).Etcd().Watcher = &beforeWatch{Watcher: core.Of(c).Etcd().Watcher, call: func(context.Context) {
		if _, err := core.Of(root).Etcd().UserRevokeRole(ctx, "clerk", "clerk"); err != nil {
			t.Error(err)
		}
	}}
	ended := make(chan error, 1)
	go func() {
		for _, err := range c.Watch(ctx, "") {
			ended <- err
		}
	}()
	mustBe(t, "Watch", receive(t, ended, "the end of the watch"), rpctypes.ErrPermissionDenied)
}

// A refused watch ends the stream for all watches on it. One that is permitted goes on, and
// neither loses nor repeats an event.
func TestWatchOutlastsTheRefusalOfAnother(t *testing.T) {
	t.Parallel()
	root, c := rootAndClerk(t)
	var sameStream context.Context
	core.Of(c).Etcd().Watcher = &beforeWatch{Watcher: core.Of(c).Etcd().Watcher, call: func(ctx context.Context) {
		sameStream = ctx
		unlock(t, hold(t, root, "before"))
	}}
	var told []string
	for e, err := range c.Watch(bounded(t), "") {
		if err != nil {
			t.Fatalf("Watch after %q: %v", told, err)
		}
		if e.Claim.Lock == last {
			break
		}
		told = append(told, fmt.Sprint(e.Kind, " ", e.Claim.Lock))
		if len(told) == 2 {
			r := receive(t, core.Of(c).Etcd().Watch(sameStream, "forbidden"), "the refusal")
			if err := r.Err(); err == nil || err.Error() != rpctypes.ErrGRPCPermissionDenied.Error() {
				t.Fatalf("the other watch: got %v, want the member's refusal", err)
			}
			// Watch cannot resume until the loop goes on. By then, no read shows this lock.
			unlock(t, hold(t, root, "meanwhile"))
			hold(t, root, last)
		}
	}
	checkTold(t, told, "acquired before", "released before", "acquired meanwhile", "released meanwhile")
}

// beforeWatch calls a function before the first watch, with its context.
type beforeWatch struct {
	clientv3.Watcher
	call func(context.Context)
	once sync.Once
}

func (w *beforeWatch) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	w.once.Do(func() { w.call(ctx) })
	return w.Watcher.Watch(ctx, key, opts...)
}
