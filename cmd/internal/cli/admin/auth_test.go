package admin

import (
	"context"
	"errors"
	"iter"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/test/follow"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// startSecuredCluster starts a cluster and turns authentication on, using only commands.
// It also returns a caller that is logged in as root.
func startSecuredCluster(t *testing.T) (cluster *clustertest.Cluster, root clitest.Caller) {
	t.Helper()
	cluster = clustertest.Start(t, 1)
	c := clitest.At(cluster.Endpoints()...)

	c.Run("auth", "enable").Want(t, app.ExitFailure, "there is no user root", "fencelock auth user add root")
	c.With("FENCELOCK_NEW_PASSWORD=secret").Run("auth", "user", "add", "root").Want(t, app.ExitOK)
	c.Run("auth", "enable").Want(t, app.ExitOK)
	c.Run("auth", "list").Want(t, app.ExitFailure, "log in as one with --user, --jwt-file")
	return cluster, c.With("FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=secret")
}

// loggedInAs returns a caller for a user whose password is its name.
func loggedInAs(c clitest.Caller, user string) clitest.Caller {
	return c.With("FENCELOCK_CLIENT_USER="+user, "FENCELOCK_CLIENT_PASSWORD="+user)
}

// notEnforced is part of the warning about a change that is made while authentication is off.
const notEnforced = "warning: authentication is off"

func TestChangesWarnWhileAuthenticationIsOff(t *testing.T) {
	t.Parallel()
	_, root := startSecuredCluster(t)
	root = root.With("FENCELOCK_NEW_PASSWORD=new")
	changes := []string{
		"auth grant ann --prefix orders/",
		"auth grant ann --all --read-only -o json",
		"auth grant ann --admin",
		"auth revoke ann --admin",
		"auth revoke ann --all",
		"auth user passwd ann",
		"auth user delete ann",
		"auth apply " + usersFile(t, "users: [{name: ben, prefixes: [orders/]}]"),
	}

	for _, change := range changes {
		if r := root.Run(strings.Fields(change)...); r.Code != app.ExitOK || strings.Contains(r.Stderr, notEnforced) {
			t.Errorf("%s with authentication on: got code %d, %q; want success, and no such warning", change, r.Code, r.Stderr)
		}
	}

	root.Run("auth", "disable").Want(t, app.ExitOK)
	for _, change := range changes {
		root.Run(strings.Fields(change)...).Want(t, app.ExitOK, notEnforced, `run "fencelock auth enable"`)
	}
}

// One command gives a user all rights that a client needs under a prefix, and no others.
func TestAuthGrant(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	root.With("FENCELOCK_NEW_PASSWORD=clerk").Run("auth", "grant", "clerk", "--prefix", "orders/").Want(t, app.ExitOK)
	root.Run("auth", "grant", "clerk", "--prefix", "orders/").Want(t, app.ExitOK) // again: no password is needed

	clerk := loggedInAs(root, "clerk")
	useLocks(t, cluster.Endpoints(), "clerk", "orders/")
	clerk.Run("locks", "orders/").Want(t, app.ExitOK, "no lock")
	clerk.Run("status").Want(t, app.ExitOK)

	for _, name := range []string{"orders2/1", "order", "orders", "bills/7"} {
		clerk.Run("locks", name).Want(t, app.ExitFailure, `permission denied: the user "clerk" is`, name, "ask an administrator")
		wantDenied(t, cluster.Endpoints(), "clerk", name)
		clerk.Run("kv", "get", name, "k", "--peek").Want(t, app.ExitFailure, "permission denied", name)
	}
	for _, args := range []string{
		"auth list", "auth revoke clerk --prefix orders/", "auth disable", "auth grant me --prefix a/ --no-password",
	} {
		clerk.Run(strings.Fields(args)...).Want(t, app.ExitFailure, "only an administrator may")
	}

	root.Run("auth", "revoke", "clerk", "--prefix", "orders/").Want(t, app.ExitOK).Prints(t, "user clerk has no prefixes\n")
	root.Run("auth", "revoke", "clerk", "--prefix", "orders/").Want(t, app.ExitNotFound, "was not granted")
	root.Run("auth", "revoke", "nobody", "--prefix", "orders/").Want(t, app.ExitNotFound, "user nobody")
	clerk.Run("locks", "orders/").Want(t, app.ExitFailure, "permission denied")
}

// An administrator can do all that root can, under its own name, until the grant is revoked.
func TestAuthGrantAdmin(t *testing.T) {
	_, root := startSecuredCluster(t)
	root.With("FENCELOCK_NEW_PASSWORD=alice").Run("auth", "grant", "alice", "--admin").Want(t, app.ExitOK).
		Prints(t, "user alice is an administrator, and may do everything\n")
	root.Run("auth", "grant", "alice", "--admin").Want(t, app.ExitOK)

	alice := loggedInAs(root, "alice")
	for _, args := range []string{
		"auth grant bob --admin --no-password", "auth user delete bob", "auth list", "status", "locks",
		"acquire bills/1 --ttl 1m --reason test",
		"snapshot save " + filepath.Join(t.TempDir(), "backup.db"),
	} {
		alice.Run(strings.Fields(args)...).Want(t, app.ExitOK)
	}
	alice.Run("store", "purge", "--prefix", "orders/", "--yes").Want(t, app.ExitOK, "nothing to delete")

	if got := root.Run("auth", "list").Stdout; !regexp.MustCompile(`alice +everything +all`).MatchString(got) {
		t.Errorf("got\n%s\nwant alice as an administrator", got)
	}

	deleted := regexp.MustCompile(`alice.*deleted the user "bob"`)
	require.Eventually(t, 10*time.Second, 50*time.Millisecond, "the history names alice", func() bool {
		return deleted.MatchString(alice.Run("history").Stdout)
	})

	root.Run("auth", "revoke", "root", "--admin").Want(t, app.ExitUsage, "root is always an administrator")
	alice.Run("auth", "revoke", "alice", "--admin").Want(t, app.ExitOK).Prints(t, "user alice has no prefixes\n")
	alice.Run("auth", "list").Want(t, app.ExitFailure, "only an administrator may")
	root.Run("auth", "revoke", "alice", "--admin").Want(t, app.ExitNotFound, "not granted")
}

// Anybody can choose any owner, so the commands that list claims show the user too.
func TestClaimsNameTheirUsers(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	root.With("FENCELOCK_NEW_PASSWORD=intern").Run("auth", "grant", "intern", "--prefix", "orders/").Want(t, app.ExitOK)

	intern, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "intern", Password: "intern", Owner: "x (user root)"})
	require.NoError(t, err)
	defer intern.Close()
	clitest.Lock(t, intern, "orders/1")
	_, err = intern.Semaphore("orders/uploads", 2).Acquire(t.Context(), client.Options{})
	require.NoError(t, err)

	deploy, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret", Owner: "deploy"})
	require.NoError(t, err)
	defer deploy.Close()

	ctx, cancel := context.WithCancel(t.Context())
	var waiter sync.WaitGroup
	waiter.Go(func() { _, _ = deploy.Acquire(ctx, "orders/1", client.Options{}) }) // it waits until the test ends
	defer waiter.Wait()
	defer cancel()
	require.Eventually(t, time.Minute, 50*time.Millisecond, "root waits", func() bool {
		return strings.Contains(root.Run("inspect", "orders/1").Stdout, "1 waiting")
	})

	for command, want := range map[string]string{
		"inspect orders/1":         `USER +OWNER.*\nholds +\d+ +intern +x \(user root\) .*\n1\. +\d+ +root +deploy `,
		"semaphore orders/uploads": `USER +OWNER.*\nholds +\d+ +intern +x \(user root\) `,
		"locks":                    `(?s)USER +HOLDER.*held +intern +x .*permit +intern +x .*by "deploy" \(user root\)`,
		"inspect orders/1 -o json": `(?s)"holders".*"user": ?"intern".*"waiters".*"user": ?"root"`,
		"locks -o json":            `(?s)"holders".*"user": ?"intern".*"waiters".*"user": ?"root"`,
	} {
		if got := root.Run(strings.Fields(command)...).Want(t, app.ExitOK).Stdout; !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: got\n%s\nwant a match for %s", command, got, want)
		}
	}
}

func TestStatusSaysIfAuthIsOff(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	check := func(c clitest.Caller, enabled bool) {
		t.Helper()
		if got := c.Run("status").Want(t, app.ExitOK).Stdout; strings.Contains(got, "Authentication is off") == enabled {
			t.Errorf("got\n%s\nwant a warning only if authentication is off; it is on: %v", got, enabled)
		}
		state := clitest.Decode(t, c.Run("status", "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
		if got := state["auth_enabled"]; got != enabled {
			t.Errorf("got auth_enabled %v, want %v", got, enabled)
		}
	}

	root.With("FENCELOCK_NEW_PASSWORD=clerk").Run("auth", "grant", "clerk", "--prefix", "orders/").Want(t, app.ExitOK)
	check(loggedInAs(root, "clerk"), true)

	root.Run("auth", "disable").Want(t, app.ExitOK)
	check(clitest.At(cluster.Endpoints()...), false)
}

func TestAuthEnableWarnsOfPlainPeers(t *testing.T) {
	for host, want := range map[string]bool{"a.example": true, "127.0.0.1": false} {
		c := clitest.At(clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
			cfg.InitialCluster[cfg.Name] = []string{host + ":2380"}
		}}).Endpoints()...)
		c.Run("auth", "user", "add", "root", "--no-password").Want(t, app.ExitOK)

		if r := c.Run("auth", "enable"); r.Code != app.ExitOK || strings.Contains(r.Stderr, "can become root") != want {
			t.Errorf("peer at %s: got code %d, %q; want success, and a warning: %v", host, r.Code, r.Stderr, want)
		}
	}
}

// The keys of the lock "orders" begin with "orders/", but a grant on that prefix must not cover them.
func TestAuthGrantLeavesOutTheParentLock(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	ctx := clitest.Context(t)
	owner, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer owner.Close()

	space, _ := keys.NewSpace("")
	root.With("FENCELOCK_NEW_PASSWORD=clerk").Run("auth", "grant", "clerk", "--prefix", "orders/").Want(t, app.ExitOK)

	clerk := newUserClient(t, cluster.Endpoints(), "clerk")
	for _, key := range []string{
		space.Claim("orders", 1, 0), space.Seal(keys.SealLocation("orders", false), 1), space.Record("orders", "k"),
		space.Fence("orders"), space.Writer("orders"), space.Refused("orders"),
		space.Permits("orders") + "1-0", space.Seal(keys.SealLocation("orders", true), 1),
		space.Limit("orders"),
	} {
		_, read := clerk.Etcd().Get(ctx, key)
		_, write := clerk.Etcd().Put(ctx, key, "")
		if !errors.Is(read, rpctypes.ErrPermissionDenied) || !errors.Is(write, rpctypes.ErrPermissionDenied) {
			t.Errorf("%s: got %v for a read and %v for a write, want both denied", key, read, write)
		}
	}

	// Leaving those keys out makes gaps in the granted range. Names on either side of each gap can be used, listed and watched.
	names := []string{"orders/1", "orders/@a", "orders/@limit", "orders/@x", "orders/z"}
	clitest.Lock(t, owner, "orders")
	events := follow.FromNow(ctx, t, clerk, "orders/")
	for _, name := range names {
		require.NoError(t, clitest.PutRecord(t, clerk, name, 1))
		clitest.Lock(t, clerk, name)
		_, err := clerk.Semaphore(name, 1).Acquire(ctx, client.Options{})
		require.NoError(t, err)
	}

	next, stop := iter.Pull2(events)
	defer stop()
	watched := map[string]bool{} // the locks that are held, according to the watch
	watchUntil := func(n int) {
		for len(watched) != n {
			e, err, _ := next()
			require.NoError(t, err)
			if e.Mode == "permit" {
				continue
			}
			delete(watched, e.Lock)
			if e.Kind == history.Acquired {
				watched[e.Lock] = true
			}
		}
	}
	watchUntil(len(names))

	for i, after := range names {
		var listed []string
		for info, err := range inspect.LocksAfter(ctx, core.Of(clerk), "orders/", after) {
			require.NoError(t, err)
			listed = append(listed, info.Name)
		}
		if want := names[i+1:]; !slices.Equal(listed, want) {
			t.Errorf("locks after %s: got %q, want %q", after, listed, want)
		}
	}

	if semaphores, err := inspect.Semaphores(ctx, core.Of(clerk), "orders/"); err != nil || len(semaphores) != len(names) {
		t.Errorf("got %d semaphores, %v, want %d", len(semaphores), err, len(names))
	}

	loggedInAs(root, "clerk").Run("store", "usage", "orders/").Want(t, app.ExitOK)
	loggedInAs(root, "clerk").Run("store", "purge", "--prefix", "orders/", "--force", "-y").Want(t, app.ExitOK)
	loggedInAs(root, "clerk").Run("store", "purge", "orders", "--force", "-y").
		Want(t, app.ExitFailure, "or a user who may write all of these locks", "permission denied")
	watchUntil(0)
}

func TestAuthUsers(t *testing.T) {
	_, root := startSecuredCluster(t)
	root.Stdin = "first\r\n"
	root.Run("auth", "user", "add", "u").Want(t, app.ExitOK)
	root.Run("auth", "user", "add", "u").Want(t, app.ExitFailure, "already exists")
	root.Run("auth", "grant", "u", "--prefix", "a/b/").Want(t, app.ExitOK)

	root.Run("auth", "list").Want(t, app.ExitOK).Prints(t, `USER   RIGHT        KEYS
root   everything   all
u      readwrite    locks under a/b/

Authentication is on.
`)
	if got := root.Run("auth", "list", "--namespace", "other/").Want(t, app.ExitOK).Stdout; !strings.Contains(got, "fencelock/lock/a/b/") {
		t.Errorf("got %q, want the keys of the rights in another namespace", got)
	}

	u := root.With("FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=first")
	u.Run("locks", "a/b/").Want(t, app.ExitOK, "no lock")

	root.Stdin = "second"
	root.Run("auth", "user", "passwd", "u").Want(t, app.ExitOK)
	u.Run("locks", "a/b/").Want(t, app.ExitFailure, "authentication failed")
	u = root.With("FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=second")
	u.Run("locks", "a/b/").Want(t, app.ExitOK, "no lock")

	root.Run("auth", "revoke", "u", "--prefix", "a/b/").Want(t, app.ExitOK)
	u.Run("locks", "a/b/").Want(t, app.ExitFailure, "permission denied")

	root.Run("auth", "user", "delete", "u").Want(t, app.ExitOK)
	root.Run("auth", "user", "delete", "u").Want(t, app.ExitNotFound, "not found", "delete user u")
	root.Run("auth", "user", "delete", "root").Want(t, app.ExitFailure, "turn it off first")

	root.Run("auth", "disable").Want(t, app.ExitOK)
	got := clitest.Caller{Env: root.Env[:1]}.Run("auth", "list", "-o", "json").Want(t, app.ExitOK).Stdout
	if clitest.Decode(t, got).(map[string]any)["enabled"] != false {
		t.Errorf("got %s, want authentication off", got)
	}
}

func TestAuthWrongUsage(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1h")
	for args, want := range map[string]string{
		"auth":                                      "want one of apply, disable, enable, grant, list, revoke, user",
		"auth enabel":                               `did you mean "enable"?`,
		"auth grant":                                "want USER",
		"auth grant u":                              "want either --prefix",
		"auth grant u --admin --read-only":          "cannot be combined",
		"auth revoke u --admin --all":               "cannot be combined",
		"auth grant u --all --prefix a/":            "want either --prefix",
		"auth revoke u":                             "want either --prefix",
		"auth grant u --prefix orders":              "orders2 would match as well",
		"auth grant u --prefix a//":                 "invalid name",
		"auth grant root --prefix a/":               "root already has full access",
		"auth grant a:b --prefix a/":                "without ':'",
		"auth user":                                 "want one of add, delete, passwd",
		"auth user add u":                           "the new password is empty",
		"auth revoke":                               "want USER",
		"auth revoke u --prefix x":                  "ends with a slash",
		"auth user add " + strings.Repeat("u", 256): "want 1 to 255 printable characters",
	} {
		c.Run(strings.Fields(args)...).Want(t, app.ExitUsage, want)
	}

	c.With("FENCELOCK_NEW_PASSWORD="+strings.Repeat("x", 73)).Run("auth", "user", "add", "u").Want(t, app.ExitUsage, "73 bytes")
}

func TestAuthNoCluster(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=300ms", "FENCELOCK_NEW_PASSWORD=x")
	for args, code := range map[string]int{
		"auth enable": app.ExitFailure, "auth list": app.ExitFailure, "auth revoke u --prefix a/": app.ExitFailure,
		"auth grant u --prefix a/": app.ExitFailure, "auth user add u": app.ExitUncertain, "auth disable": app.ExitUncertain,
	} {
		c.Run(strings.Fields(args)...).Want(t, code, deadEndpointText(c))
	}
}

func deadEndpointText(c clitest.Caller) string {
	return strings.TrimPrefix(c.Env[0], "FENCELOCK_CLIENT_ENDPOINTS=")
}

// useLocks does everything that a client can do with locks under prefix.
func useLocks(t *testing.T, endpoints []string, user, prefix string) {
	t.Helper()
	ctx := clitest.Context(t)
	c := newUserClient(t, endpoints, user)

	seen := make(chan error, 1)
	go func() {
		for _, err := range history.Follow(ctx, c, history.Query{Prefix: prefix}) {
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
	must("break", c.Break(ctx, client.Claim{Lock: prefix + "1", Token: l.Token()}, ""))

	shared, err := c.AcquireShared(ctx, prefix+"2", client.Options{})
	must("lock shared", err)
	must("unlock shared", shared.Unlock(ctx))

	all, err := c.AcquireAll(ctx, []string{prefix + "1", prefix + "2"}, client.Options{})
	must("lock all", err)
	must("unlock all", all.Unlock(ctx))

	permit, err := c.Semaphore(prefix+"s", 2).Acquire(ctx, client.Options{})
	must("acquire a permit", err)
	must("release it", permit.Unlock(ctx))

	leader, err := c.Acquire(ctx, prefix+"e", client.Options{Value: []byte("me"), Labels: keys.Election.Labels()})
	must("campaign", err)
	_, err = recipe.Leader(ctx, c, prefix+"e")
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

func wantDenied(t *testing.T, endpoints []string, user, name string) {
	t.Helper()
	c := newUserClient(t, endpoints, user)
	_, lock := c.Lock(clitest.Context(t), name)
	_, all := c.AcquireAll(clitest.Context(t), []string{"orders/1", name}, client.Options{})
	_, permit := c.Semaphore(name, 1).Acquire(clitest.Context(t), client.Options{})

	for what, err := range map[string]error{"lock": lock, "lock all": all, "semaphore": permit} {
		if !errors.Is(err, rpctypes.ErrPermissionDenied) || !strings.Contains(err.Error(), name) ||
			!strings.Contains(err.Error(), "administrator") {
			t.Errorf("%s of %s: got %v, want it denied, named, and whom to ask", what, name, err)
		}
	}
}

// newUserClient returns a client of a user whose password is its name.
func newUserClient(t *testing.T, endpoints []string, user string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: endpoints, Username: user, Password: user})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// mustEnableAuth creates the user root, and turns authentication on.
func mustEnableAuth(t *testing.T, c *clustertest.Cluster, password string) {
	t.Helper()
	ctx, etcd := clitest.Context(t), c.Client(t)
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
	mustEnableAuth(t, cluster, "secret")
	c := clitest.At(cluster.Endpoints()...)

	c.Run("locks").Want(t, app.ExitFailure, "user name is empty")
	root := c.With("FENCELOCK_CLIENT_PASSWORD=secret")
	root.Run("locks", "--user", "root").Want(t, app.ExitOK)
	root.Run("status", "--user", "root").Want(t, app.ExitOK)
	root.Run("locks", "--user", "nobody").Want(t, app.ExitFailure, "authentication failed", cluster.Endpoint(0))
	c.With("FENCELOCK_CLIENT_PASSWORD=wrong").Run("locks", "--user", "root").Want(t, app.ExitFailure, "authentication failed")
}

// A login that gets no answer times out, and can be interrupted, like any other request.
func TestUserNoCluster(t *testing.T) {
	endpoint := clitest.DeadEndpoint
	c := clitest.At(endpoint).
		With("FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=secret", "FENCELOCK_CLIENT_REQUEST_TIMEOUT=300ms")
	c.Run("locks").Want(t, app.ExitFailure, endpoint)

	start := time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	c.With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m").RunContext(ctx, "locks").Want(t, app.ExitFailure, "interrupted")
	if took := time.Since(start); took > clitest.Timeout/2 {
		t.Errorf("interrupted after %v", took)
	}
}

// A user who forgets to log in is told what to do.
func TestWithoutALogin(t *testing.T) {
	cluster, _ := startSecuredCluster(t)
	for _, command := range []string{"status", "locks"} {
		clitest.At(cluster.Endpoints()...).Run(command).Want(t, app.ExitFailure, "this cluster has users", "--user")
	}
}

// A new user does not silently inherit the rights of a deleted user with the same name.
func TestRightsEndWithTheirUser(t *testing.T) {
	members := clustertest.Start(t, 1)
	c, etcd := clitest.At(members.Endpoints()...), members.Client(t)
	share := func(user, role string) { // as etcdctl does
		_, err := etcd.UserGrantRole(clitest.Context(t), user, role)
		require.NoError(t, err)
	}
	grant := func(prefix, want string) {
		t.Helper()
		got := c.Run("auth", "grant", "billing", "--prefix", prefix, "--no-password").Want(t, app.ExitOK, notEnforced).Stdout
		if !strings.HasSuffix(got, " under "+want+"\n") {
			t.Errorf("grant %s: got %q, want the prefixes %s", prefix, got, want)
		}
	}

	grant("orders/", "orders/")
	c.Run("auth", "user", "delete", "billing").Want(t, app.ExitOK, notEnforced)
	grant("invoices/", "invoices/")

	c.Run("auth", "grant", "audit", "--prefix", "logs/", "--no-password").Want(t, app.ExitOK, notEnforced)
	share("audit", "billing.locks")
	r := c.Run("auth", "user", "delete", "billing")
	if r.Code != app.ExitOK || !strings.Contains(r.Stderr, "billing.locks") || !strings.Contains(r.Stderr, "audit") {
		t.Errorf("got code %d, %q; want success, and a warning that audit has the role billing.locks", r.Code, r.Stderr)
	}
	grant("orders/", "invoices/, orders/")
	share("billing", "audit.locks")
	grant("orders/", "invoices/, logs/, orders/")
}

func TestChangeBelowAWiderRightFails(t *testing.T) {
	c := clitest.At(clustertest.Start(t, 1).Endpoints()...)
	c.Run("auth", "grant", "alice", "--prefix", "orders/", "--no-password").Want(t, app.ExitOK, notEnforced)
	wantWarnings(t, c.Run("auth", "grant", "alice", "--prefix", "logs/", "--read-only"), notEnforced) // and no other

	wantDefeats(t, c.Run("auth", "grant", "alice", "--prefix", "orders/prod/", "--read-only"), "can still modify locks under orders/prod/")
	wantDefeats(t, c.Run("auth", "revoke", "alice", "--prefix", "orders/prod/"), "still has access to locks under orders/prod/")
}

// On-call staff see everything, including who gave them that right, and can change nothing.
func TestAuthGrantAllReadOnly(t *testing.T) {
	t.Parallel()
	cluster, root := startSecuredCluster(t)
	root.With("FENCELOCK_NEW_PASSWORD=oncall").Run("auth", "grant", "oncall", "--all", "--read-only").Want(t, app.ExitOK).
		Prints(t, "user oncall may read all locks, records and semaphores\n")
	oncall := loggedInAs(root, "oncall")

	owner, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer owner.Close()
	require.NoError(t, clitest.PutRecord(t, owner, "billing", 1))
	token := clitest.Lock(t, owner, "billing").Token().String()

	for command, want := range map[string]string{
		"locks": "billing", "inspect billing": "billing", "history billing": "acquired", "jobs": "", "status": "leader",
		"history": `added the user "oncall"`, "history --event admin": `root   added the user "oncall"`,
	} {
		if got := oncall.Run(strings.Fields(command)...).Want(t, app.ExitOK).Stdout; !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q in it", command, got, want)
		}
	}

	for _, command := range []string{
		"acquire a --ttl 1m --reason r", "break billing -y --token " + token, "store purge billing --force -y",
	} {
		oncall.Run(strings.Fields(command)...).Want(t, app.ExitFailure, "permission denied")
	}

	space, _ := keys.NewSpace("")
	_, err = owner.Etcd().Put(clitest.Context(t), space.Record("report", keys.RunKey), "a run")
	require.NoError(t, err)
	oncall.Run("jobs", "forget", "report").Want(t, app.ExitFailure, "permission denied")

	_, err = newUserClient(t, cluster.Endpoints(), "oncall").Etcd().Put(clitest.Context(t), space.Record("billing", "k"), "")
	if !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("a write: got %v, want it denied", err)
	}

	if got := root.Run("auth", "list").Want(t, app.ExitOK).Stdout; !strings.Contains(got, "oncall   read         all locks\n") {
		t.Errorf("got %q, want that oncall may read all locks", got)
	}

	root.Run("auth", "revoke", "oncall", "--all").Want(t, app.ExitOK).Prints(t, "user oncall has no prefixes\n")
	oncall.Run("locks").Want(t, app.ExitFailure, "permission denied")
}
