package cli

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/require"
)

// secured returns a caller with the rights of root on a cluster with authentication,
// which is set up only by commands.
func secured(t *testing.T) (cluster *clustertest.Cluster, root caller) {
	t.Helper()
	cluster = clustertest.Start(t, 1)
	c := at(cluster.Endpoints()...)
	c.run("auth", "enable").want(t, codeFailure, "there is no user root", "fencelock auth user add root")
	c.with("FENCELOCK_NEW_PASSWORD=secret").run("auth", "user", "add", "root").want(t, codeOK)
	c.run("auth", "enable").want(t, codeOK)
	c.run("auth", "user", "list").want(t, codeFailure, "log in with --user root")
	return cluster, c.with("FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=secret")
}

// as returns a caller for a user whose password is its name.
func (c caller) as(user string) caller {
	return c.with("FENCELOCK_CLIENT_USER="+user, "FENCELOCK_CLIENT_PASSWORD="+user)
}

// One command gives a user all rights that a client needs under a prefix, and no others.
func TestAuthGrant(t *testing.T) {
	cluster, root := secured(t)
	root.with("FENCELOCK_NEW_PASSWORD=clerk").run("auth", "grant", "clerk", "--prefix", "orders/").want(t, codeOK)
	root.run("auth", "grant", "clerk", "--prefix", "orders/").want(t, codeOK) // again: no password is needed
	clerk := root.as("clerk")
	useLocks(t, cluster.Endpoints(), "clerk", "orders/")
	clerk.run("locks", "orders/").want(t, codeOK)
	clerk.run("status").want(t, codeOK)
	for _, name := range []string{"orders2/1", "order", "orders", "bills/7"} {
		clerk.run("locks", name).want(t, codeFailure, "permission denied", name, "fencelock auth grant USER --prefix")
		mustBeDenied(t, cluster.Endpoints(), "clerk", name)
		clerk.run("kv", "get", name, "k", "--peek").want(t, codeFailure, "permission denied", name)
	}
	for _, args := range []string{"auth user list", "auth role list", "auth disable", "auth grant me --prefix a/ --no-password"} {
		clerk.run(strings.Fields(args)...).want(t, codeFailure, "only a user with the role root may")
	}
	root.run("auth", "role", "revoke", "clerk.locks", "--prefix", "orders/").want(t, codeOK)
	clerk.run("locks", "orders/").want(t, codeFailure, "permission denied")
}

func TestAuthEnableWarnsOfPlainPeers(t *testing.T) {
	for host, want := range map[string]bool{"a.example": true, "127.0.0.1": false} {
		c := at(clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
			cfg.InitialCluster[cfg.Name] = []string{host + ":2380"}
		}}).Endpoints()...)
		c.run("auth", "user", "add", "root", "--no-password").want(t, codeOK)
		if r := c.run("auth", "enable"); r.code != codeOK || strings.Contains(r.stderr, "can become root") != want {
			t.Errorf("peer at %s: got code %d, %q; want success, and a warning: %v", host, r.code, r.stderr, want)
		}
	}
}

// The keys of the lock "orders" begin with "orders/", but are not for the user of that prefix.
// Granting again narrows a role that has the whole prefix.
func TestAuthGrantLeavesOutTheParentLock(t *testing.T) {
	cluster, root := secured(t)
	ctx := testContext(t)
	owner, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer owner.Close()
	space, _ := keys.NewSpace("")
	root.run("auth", "role", "add", "clerk.locks").want(t, codeOK)
	for _, prefix := range space.Prefixes("orders/") {
		r := keys.PrefixRange(prefix)
		_, err := owner.Etcd().RoleGrantPermission(ctx, "clerk.locks", r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite))
		require.NoError(t, err)
	}
	root.with("FENCELOCK_NEW_PASSWORD=clerk").run("auth", "grant", "clerk", "--prefix", "orders/").want(t, codeOK)

	clerk := loggedIn(t, cluster.Endpoints(), "clerk")
	for _, key := range []string{
		space.Claim("orders", 1, 0), space.Seal(keys.SealAt("orders", false), 1), space.Record("orders", "k"),
		space.Fence("orders"), space.Writer("orders"), space.Refused("orders"), space.Turn("orders"),
		space.Permits("orders") + "1-0", space.Seal(keys.SealAt("orders", true), 1),
		space.Limit("orders"), space.LimitSet("orders"), space.LimitAuto("orders"),
	} {
		_, read := clerk.Etcd().Get(ctx, key)
		_, write := clerk.Etcd().Put(ctx, key, "")
		if !errors.Is(read, rpctypes.ErrPermissionDenied) || !errors.Is(write, rpctypes.ErrPermissionDenied) {
			t.Errorf("%s: got %v for a read and %v for a write, want both denied", key, read, write)
		}
	}

	// Names on all sides of the gaps can be used, listed and watched.
	names := []string{"orders/1", "orders/@a", "orders/@x", "orders/limit", "orders/z"}
	mustLock(t, owner, "orders")
	view := clerk.View("orders/")
	following, stop := context.WithCancel(ctx)
	done := make(chan error)
	go func() { done <- view.Follow(following) }()
	defer func() { stop(); <-done }()
	select {
	case <-view.Changed():
	case <-ctx.Done():
		t.Fatal("the view is never complete")
	}
	for _, name := range names {
		require.NoError(t, putRecord(t, clerk, name, 1))
		mustLock(t, clerk, name)
		_, err := clerk.Semaphore(name, 1).Acquire(ctx)
		require.NoError(t, err)
	}
	await(t, "the view shows all locks", func() bool { return len(view.Locks()) == len(names) })
	for i, after := range names {
		var listed []string
		for info, err := range clerk.LocksAfter(ctx, "orders/", after) {
			require.NoError(t, err)
			listed = append(listed, info.Name)
		}
		if want := names[i+1:]; !slices.Equal(listed, want) {
			t.Errorf("locks after %s: got %q, want %q", after, listed, want)
		}
	}
	if semaphores, err := clerk.Semaphores(ctx, "orders/"); err != nil || len(semaphores) != len(names) {
		t.Errorf("got %d semaphores, %v, want %d", len(semaphores), err, len(names))
	}
	root.as("clerk").run("store", "usage", "orders/").want(t, codeOK)
	root.as("clerk").run("store", "purge", "--prefix", "orders/", "--force", "-y").want(t, codeOK)
	root.as("clerk").run("store", "purge", "orders", "--force", "-y").want(t, codeFailure, "permission denied")
	await(t, "the view shows no locks", func() bool { return len(view.Locks()) == 0 })
}

func TestAuthUsersAndRoles(t *testing.T) {
	_, root := secured(t)
	root.stdin = "first\r\n"
	root.run("auth", "user", "add", "u").want(t, codeOK)
	root.run("auth", "user", "add", "u").want(t, codeFailure, "already exists")
	root.run("auth", "role", "add", "r").want(t, codeOK)
	root.run("auth", "role", "grant", "r", "--prefix", "a/b/").want(t, codeOK)
	root.run("auth", "user", "grant", "u", "r").want(t, codeOK)
	root.run("auth", "user", "list", "-o", "json").want(t, codeOK).prints(t,
		"[\n  {\n    \"name\": \"root\",\n    \"roles\": [\n      \"root\"\n    ]\n  },\n  {\n    \"name\": \"u\",\n    \"roles\": [\n      \"r\"\n    ]\n  }\n]\n")
	got := root.run("auth", "role", "list").want(t, codeOK).stdout
	if !strings.Contains(got, "locks under a/b/") || strings.Contains(got, "fencelock/") {
		t.Errorf("roles: %s", got)
	}
	u := root.with("FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=first")
	u.run("locks", "a/b/").want(t, codeOK)
	root.stdin = "second"
	root.run("auth", "user", "passwd", "u").want(t, codeOK)
	u.run("locks", "a/b/").want(t, codeFailure, "authentication failed")
	u = root.with("FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=second")
	u.run("locks", "a/b/").want(t, codeOK)
	root.run("auth", "user", "revoke", "u", "r").want(t, codeOK)
	u.run("locks", "a/b/").want(t, codeFailure, "permission denied")
	root.run("auth", "role", "delete", "r").want(t, codeOK)
	root.run("auth", "user", "delete", "u").want(t, codeOK)
	root.run("auth", "user", "delete", "u").want(t, codeNotFound, "not found", "delete user u")
	root.run("auth", "user", "delete", "root").want(t, codeFailure, "turn it off first")
	root.run("auth", "disable").want(t, codeOK)
	at(strings.TrimPrefix(root.env[0], "FENCELOCK_CLIENT_ENDPOINTS=")).run("auth", "status", "-o", "json").want(t, codeOK)
}

func TestAuthWrongUsage(t *testing.T) {
	c := at(deadEndpoint).with("FENCELOCK_CLIENT_DIAL_TIMEOUT=1h")
	for args, want := range map[string]string{
		"auth":                                     "want one of disable, enable, grant, role, status, user",
		"auth enabel":                              `did you mean "enable"?`,
		"auth grant":                               "want USER",
		"auth grant u":                             "want one that ends with a slash",
		"auth grant u --prefix orders":             "orders2 would match as well",
		"auth grant u --prefix a//":                "invalid name",
		"auth grant root --prefix a/":              "root already has full access",
		"auth grant a:b --prefix a/":               "without ':'",
		"auth user":                                "want one of add, delete, grant, list, passwd, revoke",
		"auth user add u":                          "the new password is empty",
		"auth user grant u":                        "want USER and ROLE",
		"auth role grant r --prefix x":             "ends with a slash",
		"auth user add " + strings.Repeat("u", 65): "want 1 to 64 printable characters",
	} {
		c.run(strings.Fields(args)...).want(t, codeUsage, want)
	}
	c.with("FENCELOCK_NEW_PASSWORD="+strings.Repeat("x", 73)).run("auth", "user", "add", "u").want(t, codeUsage, "73 bytes")
}

func TestAuthNoCluster(t *testing.T) {
	c := at(deadEndpoint).with("FENCELOCK_CLIENT_DIAL_TIMEOUT=300ms", "FENCELOCK_NEW_PASSWORD=x")
	for args, code := range map[string]int{
		"auth enable": codeFailure, "auth status": codeFailure, "auth user list": codeFailure, "auth role list": codeFailure,
		"auth grant u --prefix a/": codeFailure, "auth user add u": codeUncertain, "auth role add r": codeUncertain, "auth disable": codeUncertain,
	} {
		c.run(strings.Fields(args)...).want(t, code, deadEndpointText(c))
	}
}

func deadEndpointText(c caller) string {
	return strings.TrimPrefix(c.env[0], "FENCELOCK_CLIENT_ENDPOINTS=")
}

// useLocks does everything that a client can do with locks under prefix.
func useLocks(t *testing.T, endpoints []string, user, prefix string) {
	t.Helper()
	ctx := testContext(t)
	c := loggedIn(t, endpoints, user)
	seen := make(chan error, 1)
	go func() {
		for _, err := range c.Watch(ctx, prefix) {
			seen <- err
			return
		}
	}()
	must := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	l, err := c.Lock(ctx, prefix+"1")
	must("lock", err)
	_, err = l.KV().Put(ctx, "k", []byte("v"))
	must("put", err)
	_, err = c.Inspect(ctx, prefix+"1")
	must("inspect", err)
	must("check", c.Check(ctx, l.Sequencer()))
	must("break", c.Break(ctx, prefix+"1", l.Token()))
	shared, err := c.LockShared(ctx, prefix+"2")
	must("lock shared", err)
	must("unlock shared", shared.Unlock(ctx))
	all, err := c.LockAll(ctx, prefix+"1", prefix+"2")
	must("lock all", err)
	must("unlock all", all.Unlock(ctx))
	permit, err := c.Semaphore(prefix+"s", 2).Acquire(ctx)
	must("acquire a permit", err)
	must("release it", permit.Release(ctx))
	leader, err := c.Campaign(ctx, prefix+"e", []byte("me"))
	must("campaign", err)
	_, err = c.Leader(ctx, prefix+"e")
	must("leader", err)
	must("resign", leader.Unlock(ctx))
	for watched := false; !watched; { // changes are visible only after the watch has started
		must("lock", c.Do(ctx, prefix+"1", func(context.Context, *client.Lock) error { return nil }))
		select {
		case err := <-seen:
			must("watch", err)
			watched = true
		default:
		}
	}
	must("close", c.Close())
}

func mustBeDenied(t *testing.T, endpoints []string, user, name string) {
	t.Helper()
	c := loggedIn(t, endpoints, user)
	_, lock := c.Lock(testContext(t), name)
	_, all := c.LockAll(testContext(t), "orders/1", name)
	_, permit := c.Semaphore(name, 1).Acquire(testContext(t))
	for what, err := range map[string]error{"lock": lock, "lock all": all, "semaphore": permit} {
		if !errors.Is(err, rpctypes.ErrPermissionDenied) || !strings.Contains(err.Error(), name) || !strings.Contains(err.Error(), "fencelock auth grant") {
			t.Errorf("%s of %s: got %v, want it denied, named, and what to grant", what, name, err)
		}
	}
}

// loggedIn returns a client of a user whose password is its name.
func loggedIn(t *testing.T, endpoints []string, user string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: endpoints, Username: user, Password: user})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// withUser creates the user root, and turns authentication on.
func withUser(t *testing.T, c *clustertest.Cluster, password string) {
	t.Helper()
	ctx, etcd := testContext(t), c.Client(t)
	for _, step := range []func() error{
		func() error { _, err := etcd.UserAdd(ctx, "root", password); return err },
		func() error { _, err := etcd.UserGrantRole(ctx, "root", "root"); return err },
		func() error { _, err := etcd.AuthEnable(ctx); return err },
	} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestUser(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	withUser(t, cluster, "secret")
	c := at(cluster.Endpoints()...)
	c.run("locks").want(t, codeFailure, "user name is empty")
	root := c.with("FENCELOCK_CLIENT_PASSWORD=secret")
	root.run("locks", "--user", "root").want(t, codeOK)
	root.run("status", "--user", "root").want(t, codeOK)
	root.run("locks", "--user", "nobody").want(t, codeFailure, "authentication failed", cluster.Endpoint(0))
	c.with("FENCELOCK_CLIENT_PASSWORD=wrong").run("locks", "--user", "root").want(t, codeFailure, "authentication failed")
}

// A login without an answer takes no longer than other requests.
func TestUserNoCluster(t *testing.T) {
	endpoint := deadEndpoint
	c := at(endpoint).with("FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=secret", "FENCELOCK_CLIENT_DIAL_TIMEOUT=300ms")
	c.run("locks").want(t, codeFailure, endpoint)
	start := time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	c.with("FENCELOCK_CLIENT_DIAL_TIMEOUT=1m").runContext(ctx, "locks").want(t, codeFailure, "interrupted")
	if took := time.Since(start); took > testTime/2 {
		t.Errorf("interrupted after %v", took)
	}
}

// A user who forgets to log in is told what to do.
func TestWithoutALogin(t *testing.T) {
	cluster, _ := secured(t)
	for _, command := range []string{"status", "locks"} {
		at(cluster.Endpoints()...).run(command).want(t, codeFailure, "this cluster has users", "--user")
	}
}

// A new user does not inherit the rights of a deleted one with the same name unnoticed.
func TestRightsEndWithTheirUser(t *testing.T) {
	c := at(clustertest.Start(t, 1).Endpoints()...)
	grant := func(prefix, want string) {
		t.Helper()
		got := c.run("auth", "grant", "billing", "--prefix", prefix, "--no-password").want(t, codeOK).stdout
		if !strings.HasSuffix(got, " under "+want+"\n") {
			t.Errorf("grant %s: got %q, want the prefixes %s", prefix, got, want)
		}
	}
	grant("orders/", "orders/")
	c.run("auth", "user", "delete", "billing").want(t, codeOK)
	grant("invoices/", "invoices/")

	c.run("auth", "grant", "audit", "--prefix", "logs/", "--no-password").want(t, codeOK)
	c.run("auth", "user", "grant", "audit", "billing.locks").want(t, codeOK)
	r := c.run("auth", "user", "delete", "billing")
	if r.code != codeOK || !strings.Contains(r.stderr, "billing.locks") || !strings.Contains(r.stderr, "audit") {
		t.Errorf("got code %d, %q; want success, and a warning that audit has the role billing.locks", r.code, r.stderr)
	}
	grant("orders/", "invoices/, orders/")
	c.run("auth", "user", "grant", "billing", "audit.locks").want(t, codeOK)
	grant("orders/", "invoices/, logs/, orders/")
}
