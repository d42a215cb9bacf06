//go:build long

package security

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/follow"
	"github.com/fencelock/fencelock/internal/test/require"
)

// awaitExpiry logs in and waits for that login to expire, n times in a row.
func awaitExpiry(t *testing.T, c *clustertest.Cluster, n int) {
	t.Helper()
	etcd := c.Client(t)
	for range n {
		login, err := etcd.Authenticate(stepContext(t), "clerk", "clerk")
		must(t, "log in", err)
		ctx := metadata.AppendToOutgoingContext(stepContext(t), rpctypes.TokenFieldNameGRPC, login.Token)

		for err == nil {
			_, err = etcd.Get(ctx, "fencelock/lock/orders/1")
		}
		if !errors.Is(err, rpctypes.ErrInvalidAuthToken) {
			t.Fatalf("get under an old login: %v, want it refused in time", err)
		}
	}
}

// Repeated login expiry does not disturb a client's holds, waits or watches.
func TestLoginExpiresWhileWaiting(t *testing.T) {
	c := startWithLogins(t, 3, 2*time.Second)
	holder, waiter, watcher := newClient(t, c, asClerk()), newClient(t, c, asClerk()), newClient(t, c, asClerk())
	session, err := holder.NewSession(stepContext(t), 5*time.Second) // renewed every 1.7 s
	must(t, "open a session", err)
	held, err := session.Lock(stepContext(t), "orders/1")
	must(t, "lock", err)

	got := make(chan *client.Lock, 1)
	go func() {
		l, err := waiter.Lock(stepContext(t), "orders/1")
		if err != nil {
			t.Errorf("wait: %v", err)
		}
		got <- l
	}()

	ctx, stop := context.WithCancel(t.Context())
	events, watched := make(chan history.Event, 100), make(chan error, 1)
	following := follow.FromNow(ctx, t, watcher, "orders/")
	go func() {
		defer close(watched)
		for e, err := range following {
			if err != nil {
				watched <- err
				return
			}
			events <- e
		}
	}()

	awaitExpiry(t, c, 5)
	must(t, "the lock after five logins", held.Err())
	must(t, "put after five logins", errOf(held.KV().Put(stepContext(t), "k", []byte("v"))))
	must(t, "unlock", held.Unlock(stepContext(t)))

	next := <-got
	if next == nil || next.Token() <= held.Token() {
		t.Fatalf("the waiter got %v, want a lock with a higher token", next)
	}
	select {
	case <-events:
	case err := <-watched:
		t.Fatalf("watch ended: %v", err)
	case <-time.After(testTimeout):
		t.Fatal("the watch showed nothing")
	}

	must(t, "new lock under an expired stream", errOf(watcher.Lock(stepContext(t), "orders/2")))
	stop()
	for range watched { // wait for the goroutine to end
	}
}

// Renewals and waits log in occasionally, not every time.
func TestLoginsAreFew(t *testing.T) {
	for name, ttl := range map[string]time.Duration{"simple": 0, "signed": time.Minute} {
		t.Run(name, func(t *testing.T) {
			c := startWithLogins(t, 1, ttl)
			a, b := newClient(t, c, asClerk()), newClient(t, c, asClerk())
			session, err := a.NewSession(stepContext(t), 10*time.Second)
			must(t, "open a session", err)
			before := countLogins(t)
			if before == 0 {
				t.Fatal("no login was counted: does this test still read the right metric?")
			}

			for range 20 {
				l, err := session.Lock(stepContext(t), "orders/1")
				must(t, "lock", err)
				got := make(chan error, 1)
				go func() { got <- lockAndUnlock(t, b, "orders/1") }()
				awaitWaiter(t, a, "orders/1")
				must(t, "unlock", l.Unlock(stepContext(t)))
				must(t, "wait", <-got)
			}

			if n := countLogins(t) - before; n > 4 {
				t.Errorf("20 hand-overs and their renewals cost %v logins, want at most 4", n)
			}
		})
	}
}

// When a login expires, all sessions of a client share the next one.
func TestSessionsShareALogin(t *testing.T) {
	c := newClient(t, startWithLogins(t, 1, 6*time.Second), asClerk())
	session, err := c.NewSession(stepContext(t), time.Minute)
	must(t, "open a session", err)

	before := countLogins(t)
	for countLogins(t) == before && !t.Failed() {
		var renewals sync.WaitGroup
		for range 40 {
			renewals.Go(func() { _, _ = c.Etcd().KeepAliveOnce(stepContext(t), clientv3.LeaseID(session.Lease())) })
		}
		renewals.Wait()
	}

	if n := countLogins(t) - before; n > 3 {
		t.Errorf("40 renewals cost %v logins, want one", n)
	}
}

// A client replaces its auth token before it expires, so renewals continue even while logins by password have to wait.
func TestRenewalsNeedNoLogin(t *testing.T) {
	c := startWithLogins(t, 1, 15*time.Second)
	own := newClient(t, c, asClerk())
	first, err := c.Client(t).Authenticate(stepContext(t), "clerk", "clerk") // it expires no sooner than the client's
	must(t, "log in", err)

	before := countLogins(t)
	session, err := own.NewSession(stepContext(t), 5*time.Minute)
	must(t, "open a session", err)
	require.Eventually(t, testTimeout, 50*time.Millisecond, "the client logs in by itself", func() bool { return countLogins(t) > before })

	// This write stays in the member's backlog, and any login would wait behind it.
	defer hooks.Of(c.Members[0]).PauseApply()()
	write, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := own.Etcd().Delete(write, "fencelock/lock/orders/1"); err == nil {
		t.Fatal("the member has applied a write, want it to lag")
	}

	engine := core.Of(own)
	require.Eventually(t, testTimeout, 100*time.Millisecond, "the first token expires", func() bool {
		expired := conn.TokenLifetime(first.Token) == 0
		must(t, "renew", errOf(lease.Of(engine.Conn, engine.Clock, int64(session.Lease())).Renew(stepContext(t))))
		return expired
	})
}

// countLogins counts the logins that the members of this process have answered.
func countLogins(t *testing.T) (n float64) {
	t.Helper()
	families, err := prometheus.DefaultGatherer.Gather()
	must(t, "gather metrics", err)

	for _, f := range families {
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				if f.GetName() == "grpc_server_handled_total" && l.GetValue() == "Authenticate" {
					n += m.GetCounter().GetValue()
				}
			}
		}
	}
	return n
}

// The client goes on after a permission change, and logs in again if a member restart
// invalidates its login. After a password change, it cannot.
func TestVoidLogins(t *testing.T) {
	for name, ttl := range map[string]time.Duration{"simple": 0, "signed": time.Minute} {
		t.Run(name, func(t *testing.T) {
			c := startWithLogins(t, 1, ttl)
			root := newClient(t, c, client.Config{Username: "root", Password: "root"}).Etcd()
			own := newClient(t, c, asClerk())
			must(t, "lock", lockAndUnlock(t, own, "orders/1"))

			must(t, "add a role", errOf(root.RoleAdd(stepContext(t), "another")))
			must(t, "grant it", errOf(root.UserGrantRole(stepContext(t), "clerk", "another")))
			must(t, "lock with other rights", lockAndUnlock(t, own, "orders/1"))

			c.Kill(0) // the member forgets its simple tokens
			c.Restart(0)
			must(t, "lock after a restart", lockAndUnlock(t, own, "orders/1"))

			events := follow.FromNow(stepContext(t), t, own, "orders/")
			must(t, "change the password", errOf(root.UserChangePassword(stepContext(t), "clerk", "new")))
			_, err := client.New(client.Config{Endpoints: c.Endpoints(), Username: "clerk", Password: "clerk"})
			if !errors.Is(err, rpctypes.ErrAuthFailed) {
				t.Errorf("log in with the old password: %v, want %v", err, rpctypes.ErrAuthFailed)
			}
			if err := lockAndUnlock(t, own, "orders/1"); !errors.Is(err, rpctypes.ErrAuthFailed) {
				t.Errorf("lock with a password that was changed: %v, want %v", err, rpctypes.ErrAuthFailed)
			}

			var last error
			for _, last = range events {
			}
			if !errors.Is(last, rpctypes.ErrAuthFailed) {
				t.Errorf("watch with a password that was changed: %v, want %v", last, rpctypes.ErrAuthFailed)
			}
		})
	}
}
