// Package migrating runs the Go code of docs/guides/migrating.md. It is in this module because it needs redsync.
package migrating

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

func withRedsync(ctx context.Context, rs *redsync.Redsync, work func(context.Context) error) error {
	m := rs.NewMutex("accounts:42")
	if err := m.LockContext(ctx); err != nil {
		return err
	}
	defer m.Unlock()
	return work(ctx)
}

func withEtcd(ctx context.Context, s *concurrency.Session, work func(context.Context) error) error {
	m := concurrency.NewMutex(s, "/locks/accounts/42")
	if err := m.Lock(ctx); err != nil {
		return err
	}
	defer m.Unlock(context.WithoutCancel(ctx))
	return work(ctx)
}

func withFencelock(ctx context.Context, c *client.Client, work func(context.Context) error) error {
	return c.Do(ctx, "accounts/42", func(ctx context.Context, _ *client.Lock) error {
		return work(ctx) // ctx carries the token to a fence and is canceled if the lock is lost
	})
}

func withEtcdAndFence(ctx context.Context, s *concurrency.Session, work func(context.Context) error) error {
	m := concurrency.NewMutex(s, "/locks/accounts/42")
	if err := m.Lock(ctx); err != nil {
		return err
	}
	defer m.Unlock(context.WithoutCancel(ctx))
	own, err := s.Client().Txn(ctx).If(m.IsOwner()).Then(clientv3.OpGet(m.Key())).Commit()
	if err != nil {
		return err
	}
	if !own.Succeeded {
		return concurrency.ErrSessionExpired
	}
	token := fencing.Token(own.Responses[0].GetResponseRange().Kvs[0].CreateRevision)
	return work(fencing.NewContext(ctx, fencing.Sequencer{Lock: "accounts/42", Token: token}))
}

func fromEtcd(old clientv3.Config, prefix string) (*client.Client, error) {
	return client.New(client.Config{
		Endpoints: old.Endpoints,
		TLS:       old.TLS,
		Username:  old.Username,
		Password:  old.Password,
		Namespace: prefix + "fencelock/", // the prefix that you give etcd's namespace package, if any
	})
}

func TestEtcdSettingsCarryOver(t *testing.T) {
	t.Setenv("TEST_SECURED", "true")
	cluster := testbed.Start(t, 1)
	old := clientv3.Config{
		Endpoints: cluster.Endpoints(),
		TLS:       testbed.RootTLS(t),
		Username:  testbed.User,
		Password:  testbed.User,
	}

	const prefix = "fencelock/kv/tenant/" // the user may write here
	c := require.Must(fromEtcd(old, prefix))(t)
	defer c.Close()
	require.Must(c.Lock(t.Context(), "orders"))(t)

	inside := namespace.NewKV(cluster.Client(t), prefix)
	if got := require.Must(inside.Get(t.Context(), "fencelock/lock/orders/@/", clientv3.WithPrefix()))(t).Count; got != 1 {
		t.Errorf("got %d claims in etcd's namespace, want 1", got)
	}
	if _, err := c.Etcd().UserList(t.Context()); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("list the users: got %v, want a refusal, because the password takes precedence over root's certificate", err)
	}

	if _, err := fromEtcd(old, "/tenant/"); !errors.Is(err, fencing.ErrInvalidName) {
		t.Errorf("a prefix that begins with a slash: got %v, want %v", err, fencing.ErrInvalidName)
	}
}

// Every Go block of the page is an excerpt of this file. The shell block runs in test/docs.
func TestPage(t *testing.T) {
	page := docpage.Read(t, "../../../docs/guides/migrating.md")
	page.Excerpts(t, "go", "migrating_test.go")
	for _, block := range page.Unused("In the shell") {
		t.Errorf("no test runs this block:\n%s", block)
	}
}

// version is a release of a program: it calls work under the locks that it knows.
type version func(ctx context.Context, work func(context.Context) error) error

// connect returns each version that the page describes. They share their connections, as they would within one process.
func connect(t *testing.T, cluster *clustertest.Cluster, redisServer *servers.Server) map[string]version {
	pool := redis.NewClient(&redis.Options{Addr: redisServer.Addr()})
	t.Cleanup(func() { pool.Close() })
	rs := redsync.New(goredis.NewPool(pool))

	s, err := concurrency.NewSession(cluster.Client(t))
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })

	c, err := client.New(client.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })

	return map[string]version{
		"redsync": func(ctx context.Context, work func(context.Context) error) error {
			return withRedsync(ctx, rs, work)
		},
		"etcd": func(ctx context.Context, work func(context.Context) error) error {
			return withEtcd(ctx, s, work)
		},
		"fencelock": func(ctx context.Context, work func(context.Context) error) error {
			return withFencelock(ctx, c, work)
		},
		"fencelock and redsync": func(ctx context.Context, work func(context.Context) error) error {
			err := withFencelock(ctx, c, func(ctx context.Context) error {
				return withRedsync(ctx, rs, work) // or withEtcd
			})
			return err
		},
		"fencelock and etcd": func(ctx context.Context, work func(context.Context) error) error {
			return withFencelock(ctx, c, func(ctx context.Context) error { return withEtcd(ctx, s, work) })
		},
	}
}

// Consecutive steps of a migration exclude each other. The first and the last step do not, even on the same etcd.
func TestWhoExcludesWhom(t *testing.T) {
	for _, c := range []struct {
		a, b        string
		sameProcess bool
		overlap     bool
	}{
		{a: "redsync", b: "fencelock and redsync"},
		{a: "fencelock and redsync", b: "fencelock"},
		{a: "redsync", b: "fencelock", overlap: true},
		{a: "etcd", b: "fencelock and etcd"},
		{a: "fencelock and etcd", b: "fencelock"},
		{a: "etcd", b: "fencelock", overlap: true},
		{a: "redsync", b: "redsync", sameProcess: true},
		{a: "etcd", b: "etcd", sameProcess: true, overlap: true},
		{a: "fencelock", b: "fencelock", sameProcess: true},
	} {
		for _, order := range [][2]string{{c.a, c.b}, {c.b, c.a}} {
			t.Run(order[0]+", then "+order[1], func(t *testing.T) {
				cluster, redisServer := clustertest.Start(t, 1), servers.StartRedis(t)
				first := connect(t, cluster, redisServer)
				second := first
				if !c.sameProcess {
					second = connect(t, cluster, redisServer)
				}

				wait := 300 * time.Millisecond // a slow machine can only hide an overlap
				if c.overlap {
					wait = time.Minute
				}
				if got := overlaps(t, first[order[0]], second[order[1]], wait); got != c.overlap {
					t.Errorf("both work at the same time: got %v, want %v", got, c.overlap)
				}
			})
		}
	}
}

// overlaps reports whether second starts its work within wait, while first is at work.
func overlaps(t *testing.T, first, second version, wait time.Duration) (entered bool) {
	require.NoError(t, first(t.Context(), func(context.Context) error {
		ctx, cancel := context.WithTimeout(t.Context(), wait)
		defer cancel()
		err := second(ctx, func(context.Context) error {
			entered = true
			return nil
		})
		t.Logf("the second returned %v", err)
		return nil
	}))
	return entered
}

// From step 1 on, a fence finds the token.
func TestWorkGetsTheToken(t *testing.T) {
	versions := connect(t, clustertest.Start(t, 1), servers.StartRedis(t))
	for _, name := range []string{"fencelock and redsync", "fencelock and etcd", "fencelock"} {
		err := versions[name](t.Context(), func(ctx context.Context) error {
			_, err := fencing.ForGuard(ctx, "accounts/42")
			return err
		})
		if err != nil {
			t.Errorf("%s: got %v, want a token in the context", name, err)
		}
	}
}

// withHeaderRevision takes its token from the response header, the mistake that docs/guides/existing-locks.md warns about.
func withHeaderRevision(ctx context.Context, s *concurrency.Session, work func(context.Context) error) error {
	m := concurrency.NewMutex(s, "/locks/accounts/42")
	if err := m.Lock(ctx); err != nil {
		return err
	}
	defer m.Unlock(context.WithoutCancel(ctx))
	return work(fencing.NewContext(ctx, fencing.Sequencer{Lock: "accounts/42", Token: fencing.Token(m.Header().Revision)}))
}

type etcdRecipe func(context.Context, *concurrency.Session, func(context.Context) error) error

// twoWaiters queues two callers behind a holder, releases the lock, and returns the sequencer that each caller then gets.
func twoWaiters(t *testing.T, etcd *clientv3.Client, first, second etcdRecipe) (older, newer fencing.Sequencer) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	session := func() *concurrency.Session {
		s, err := concurrency.NewSession(etcd)
		require.NoError(t, err)
		t.Cleanup(func() { s.Close() })
		return s
	}

	holder := concurrency.NewMutex(session(), "/locks/accounts/42")
	require.NoError(t, holder.Lock(ctx))
	queued := etcd.Watch(ctx, "/locks/", clientv3.WithPrefix(), clientv3.WithRev(holder.Header().Revision+1))

	done := make(chan error, 2)
	enqueue := func(with etcdRecipe, seq *fencing.Sequencer) {
		s := session()
		go func() {
			done <- with(ctx, s, func(ctx context.Context) (err error) {
				*seq, err = fencing.ForGuard(ctx, "accounts/42")
				return err
			})
		}()
		<-queued
	}
	enqueue(first, &older)
	enqueue(second, &newer)

	require.NoError(t, holder.Unlock(ctx))
	require.NoError(t, errors.Join(<-done, <-done))
	return older, newer
}

// After a wait, only the create revision puts holders in order at a fence.
func TestTokenOfEtcdsLock(t *testing.T) {
	etcd := clustertest.Start(t, 1).Client(t)
	admits := func(f *memfence.Fence, seq fencing.Sequencer) bool {
		_, leave, err := f.Enter(t.Context(), seq.Lock, seq)
		if errors.Is(err, fencing.ErrStale) {
			return false
		}
		require.NoError(t, err)
		leave()
		return true
	}

	for _, c := range []struct {
		name  string
		first etcdRecipe
		want  [3]bool // whether the fence admits the first holder, the next one, and then a late write of the first
	}{
		{"create revision", withEtcdAndFence, [3]bool{true, true, false}},
		{"header's revision", withHeaderRevision, [3]bool{true, false, true}},
	} {
		older, newer := twoWaiters(t, etcd, c.first, withEtcdAndFence)
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		if got := [3]bool{admits(f, older), admits(f, newer), admits(f, older)}; got != c.want {
			t.Errorf("%s: the fence admits %v, %v and %v again: got %v, want %v", c.name, older, newer, older, got, c.want)
		}
	}
}
