//go:build system && linux

package interop

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	admin = "root"  // may do everything, and grants permissions
	clerk = "clerk" // may use only the locks under "orders/"
)

// enableUsers enables authentication and returns the admin's client. Passwords equal names.
func enableUsers(t *testing.T, s server) *clientv3.Client {
	t.Helper()
	ctx, etcd := stepContext(t), s.newEtcd(t, "")
	for _, user := range []string{admin, clerk} {
		must(t, "add role", errOf(etcd.RoleAdd(ctx, user)))
		must(t, "add user", errOf(etcd.UserAdd(ctx, user, user)))
		must(t, "grant role", errOf(etcd.UserGrantRole(ctx, user, user)))
	}

	space, _ := keys.NewSpace("")
	for _, r := range space.Ranges("orders/") {
		if !strings.HasPrefix(r.From, space.Semaphores()) {
			readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
			must(t, "grant rights", errOf(etcd.RoleGrantPermission(ctx, clerk, r.From, r.To, readWrite)))
		}
	}

	must(t, "turn authentication on", errOf(etcd.AuthEnable(ctx)))
	return s.newEtcd(t, admin)
}

// Permissions on a prefix's locks, fences and records allow everything there and nothing elsewhere.
func TestUsers(t *testing.T) { onMember(t, testUsers) }

func testUsers(t *testing.T, s server) {
	etcd := enableUsers(t, s)
	_, err := client.New(client.Config{Endpoints: []string{s.endpoint}, Username: clerk, Password: "wrong"})
	wantError(t, "New with a wrong password", err, rpctypes.ErrAuthFailed)
	wantError(t, "Lock without a login", errOf(s.newClient(t, "").Lock(stepContext(t), "orders/1")), rpctypes.ErrUserEmpty)
	testOutsidePrefix(t, s, etcd)

	a, b := s.newClient(t, clerk), s.newClient(t, clerk)
	t.Run("flows", func(t *testing.T) { runFlows(t, etcd, a, b) })
	t.Run("follow", func(t *testing.T) { flowFollow(t, a, b, "orders/follow") })

	must(t, "close", a.Close()) // revokes a lease that has had keys
	must(t, "close", b.Close())

	testChangedRights(t, s, etcd)
}

// testOutsidePrefix tries everything where the clerk has no permission. Each call fails
// with an error that says so and names what was refused, and leaves nothing behind.
func testOutsidePrefix(t *testing.T, s server, etcd *clientv3.Client) {
	theirs := mustLock(t, s.newClient(t, admin), "bills/7")
	must(t, "put", errOf(theirs.KV().Put(stepContext(t), "k", []byte("v"))))
	before := listKeys(t, etcd)

	c := s.newClient(t, clerk)
	for _, name := range []string{"bills/7", "bills/free", "orders", "orders2/1"} {
		store, err := c.KV(fencing.Sequencer{Lock: name, Token: theirs.Token()})
		must(t, "handle of a sequencer", err)
		attempts := map[string]error{
			"Lock":                   errOf(c.Lock(stepContext(t), name)),
			"TryLock":                errOf(c.TryLock(stepContext(t), name)),
			"AcquireShared":          errOf(c.AcquireShared(stepContext(t), name, client.Options{})),
			"AcquireShared with Try": errOf(c.AcquireShared(stepContext(t), name, client.Options{Try: true})),
			"AcquireAll":             errOf(c.AcquireAll(stepContext(t), []string{name, name + "/more"}, client.Options{})),
			"a candidate":            errOf(c.Acquire(stepContext(t), name, client.Options{Labels: keys.Election.Labels()})),
			"List":                   firstError(c.List(stepContext(t), name)),
			"Break":                  c.Break(stepContext(t), client.Claim{Lock: name, Token: theirs.Token()}, ""),
			"Check":                  c.Check(stepContext(t), store.Sequencer()),
			"Get":                    errOf(store.Get(stepContext(t), "k")),
			"Put":                    errOf(store.Put(stepContext(t), "k", nil)),
			"Inspect":                errOf(c.Inspect(stepContext(t), name)),
			"Leader":                 errOf(recipe.Leader(stepContext(t), c, name)),
			"WatchLeader":            firstError(recipe.WatchLeader(stepContext(t), c, name)),
		}
		for what, err := range attempts {
			wantDenied(t, what+" of "+name, err, name)
		}
	}

	wantDenied(t, "AcquireAll of one lock with and one without rights",
		errOf(c.AcquireAll(stepContext(t), []string{"orders/1", "bills/free"}, client.Options{})), "bills/free")
	wantDenied(t, "Acquire of a semaphore", errOf(c.Semaphore("orders/1", 2).Acquire(stepContext(t), client.Options{})), "orders/1")
	wantDenied(t, "Locks of all names", firstError(c.List(stepContext(t), "")), "")

	must(t, "the holder meanwhile", theirs.Err())
	must(t, "close", c.Close()) // its session has had a seal under "orders/"
	if after := listKeys(t, etcd); after != before {
		t.Errorf("keys after it all:\n%s\nwant those of before:\n%s", after, before)
	}
}

func firstError[T any](seq func(func(T, error) bool)) error {
	for _, err := range seq {
		if err != nil {
			return err
		}
	}
	return nil
}

func wantDenied(t *testing.T, what string, err error, name string) {
	t.Helper()
	wantError(t, what, err, rpctypes.ErrPermissionDenied)
	if err != nil && !(strings.Contains(err.Error(), "permission denied") && strings.Contains(err.Error(), name)) {
		t.Errorf("%s: got %q, want it to say that permission was denied, and to name %q", what, err, name)
	}
}

// listKeys lists all keys in the store, with the revisions of their last changes.
func listKeys(t *testing.T, etcd *clientv3.Client) string {
	t.Helper()
	resp, err := etcd.Get(stepContext(t), "", clientv3.WithPrefix())
	must(t, "read everything", err)
	var list strings.Builder
	for _, kv := range resp.Kvs {
		fmt.Fprintf(&list, "%s %d\n", kv.Key, kv.ModRevision)
	}
	return list.String()
}

// A permission change does not keep a waiter from getting the lock. A waiter whose
// permissions are revoked gets an error, because it would otherwise wait forever.
func testChangedRights(t *testing.T, s server, etcd *clientv3.Client) {
	held := mustLock(t, s.newClient(t, clerk), "orders/1")
	waiting := goLock(s.newClient(t, clerk), "orders/1")
	awaitQueue(t, etcd, "orders/1", 2)

	must(t, "add role", errOf(etcd.RoleAdd(stepContext(t), "another")))
	must(t, "grant role", errOf(etcd.UserGrantRole(stepContext(t), clerk, "another")))
	must(t, "put under changed rights", errOf(held.KV().Put(stepContext(t), "k", nil)))

	mustUnlock(t, held)
	mustUnlock(t, receive(t, waiting))

	mustLock(t, s.newClient(t, admin), "orders/1")
	c := s.newClient(t, clerk)
	got := make(chan error, 1)
	go func() { got <- errOf(c.Lock(context.Background(), "orders/1")) }()
	awaitQueue(t, etcd, "orders/1", 2)

	must(t, "take the role away", errOf(etcd.UserRevokeRole(stepContext(t), clerk, clerk)))
	wantDenied(t, "Lock without rights any more", receive(t, got), "orders/1")
}

// A Namespace that begins with the prefix of etcd's namespace package keeps all our keys under that prefix.
func TestEtcdNamespace(t *testing.T) { onMember(t, testEtcdNamespace) }

func testEtcdNamespace(t *testing.T, s server) {
	inside := s.newEtcd(t, "")
	inside.KV = namespace.NewKV(inside.KV, "tenant/")
	inside.Watcher = namespace.NewWatcher(inside.Watcher, "tenant/")
	inside.Lease = namespace.NewLease(inside.Lease, "tenant/")

	cfg := client.Config{Endpoints: []string{s.endpoint}, Namespace: "tenant/fencelock/"}
	a, b := newClient(t, cfg), newClient(t, cfg)

	t.Run("flows", func(t *testing.T) { runFlows(t, inside, a, b) })
	testSemaphore(t, inside, a, b)

	must(t, "close", a.Close())
	wantError(t, "lock after Close", errOf(a.Lock(stepContext(t), "orders/1")), client.ErrClosed)
	mustUnlock(t, mustLock(t, b, "orders/1"))

	keys := strings.Split(strings.TrimSpace(listKeys(t, s.newEtcd(t, ""))), "\n")
	if slices.ContainsFunc(keys, func(key string) bool { return !strings.HasPrefix(key, "tenant/fencelock/") }) {
		t.Errorf("got the keys %q, want all in the namespace, and some", keys)
	}
}

func testSemaphore(t *testing.T, etcd *clientv3.Client, a, b *client.Client) {
	var permits []*client.Permit
	for _, c := range []*client.Client{a, b} {
		p, err := c.Semaphore("orders/semaphore", 2).Acquire(stepContext(t), client.Options{})
		must(t, "acquire", err)
		permits = append(permits, p)
	}

	refused := errOf(a.Semaphore("orders/semaphore", 2).Acquire(stepContext(t), client.Options{Try: true}))
	wantError(t, "a try for a third permit", refused, client.ErrLocked)

	third := make(chan *client.Permit, 1)
	go func() {
		p, _ := b.Semaphore("orders/semaphore", 2).Acquire(context.Background(), client.Options{})
		third <- p
	}()
	require.Eventually(t, require.Timeout, pollInterval, "the third claim stands in the queue", func() bool {
		resp, err := etcd.Get(stepContext(t), "fencelock/semaphore/orders/semaphore/@/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil && resp.Count == 3
	})

	must(t, "release", permits[0].Unlock(stepContext(t)))
	permits[0] = receive(t, third)
	for _, p := range permits {
		must(t, "release", p.Unlock(stepContext(t)))
	}
}
