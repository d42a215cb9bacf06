package console

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// Users who may read the same prefixes share one copy of the claims, but not their rights.
func TestUsersShareSnapshots(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	do := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}

	space, err := keys.NewSpace("")
	require.NoError(t, err)
	for role, ranges := range map[string][]keys.Range{"team": space.Ranges("team/"), "no-semaphores": space.LockRanges("team/")} {
		do(etcd.RoleAdd(ctx, role))
		for _, r := range ranges {
			do(etcd.RoleGrantPermission(ctx, role, r.From, r.To, clientv3.PermissionType(clientv3.PermRead)))
		}
	}
	for user, role := range map[string]string{"root": "root", "ann": "team", "bob": "team", "eve": "no-semaphores"} {
		do(etcd.UserAdd(ctx, user, "secret"))
		do(etcd.UserGrantRole(ctx, user, role))
	}
	putClaim(t, etcd, space.Queue("team/first"), "somebody", 0)
	do(etcd.AuthEnable(ctx))

	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	awaitPageAs := func(user string, status int, text string) {
		t.Helper()
		login, err := etcd.Authenticate(ctx, user, "secret")
		require.NoError(t, err)
		asUser := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})
		r := httptest.NewRequestWithContext(asUser, "GET", Path, nil)
		r.SetBasicAuth(user, "secret")

		for range time.Tick(50 * time.Millisecond) {
			w := httptest.NewRecorder()
			s.ServeHTTP(w, r)
			if w.Code == status && strings.Contains(w.Body.String(), text) {
				return
			}
			if w.Code != http.StatusOK || ctx.Err() != nil {
				t.Fatalf("%s: got %d, want %d and %q: %s", user, w.Code, status, text, w.Body)
			}
		}
	}

	awaitPageAs("ann", http.StatusOK, "first")
	awaitPageAs("bob", http.StatusOK, "first")
	if got := len(s.caches.values()); got != 1 {
		t.Errorf("got %d caches, want 1", got)
	}
	awaitPageAs("eve", http.StatusForbidden, "")

	root, err := client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer root.Close()
	do(root.Etcd().UserRevokeRole(ctx, "ann", "team")) // the first snapshot was taken with Ann's login
	awaitPageAs("ann", http.StatusForbidden, "")
	putClaim(t, root.Etcd(), space.Queue("team/second"), "somebody", 0)
	awaitPageAs("bob", http.StatusOK, "second")
}

// A snapshot of two prefixes reaches neither a viewer of only the first, nor an open page that has lost the second.
func TestSnapshotNeedsAllItsPrefixes(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd, ctx := cluster.Client(t), t.Context()
	space, _ := keys.NewSpace("")
	operator := admin.New(admin.Config{Etcd: etcd, Timeout: time.Minute})
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	require.NoError(t, operator.AddUser(ctx, "ann", "secret"))
	require.NoError(t, operator.Grant(ctx, "ann", space, "public/", admin.ReadOnly, nil))
	require.NoError(t, operator.EnableAuth(ctx))

	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	both := []string{"public/", "team/"}
	shared := &snapshot{expires: time.Now().Add(time.Hour)} // as if another viewer kept it fresh
	c.cacheFor(both).latest.Store(shared)
	if c.cacheFor(both[:1]).latest.Load() == shared {
		t.Error("a viewer of the first prefix gets the snapshot of both")
	}

	login := require.Must(etcd.Authenticate(ctx, "ann", "secret"))(t)
	asAnn := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})
	open := &viewer{Request: httptest.NewRequestWithContext(asAnn, "GET", Path, nil), prefixes: both, stream: true}
	open.prefixesExpire = shared.expires
	page := func(*viewer, *snapshot, *frame) error { return errors.New("the page is shown") }
	require.Eventually(t, time.Minute, 50*time.Millisecond, "the open page is refused", func() bool {
		_, _, err := c.render(open, page, "body")
		return errors.Is(err, rpctypes.ErrPermissionDenied)
	})

	// The page goes on with the first prefix, and without the history that it has read of both.
	open.Request = httptest.NewRequestWithContext(asAnn, "GET", Path+"/history", nil)
	open.SetBasicAuth("ann", "secret")
	open.health = require.Must(c.snapshotFor(&viewer{Request: open.Request, prefixes: both[:1]}))(t).health()
	open.period = cachedHistory{at: time.Now(), expires: shared.expires}
	open.period.Events = []history.Event{{Time: time.Now(), Kind: history.Acquired, Lock: "team/a", Token: 1, Owner: "a teammate"}}
	body, _, err := c.renderOrReadmit(open, c.historyPage, "body")
	require.NoError(t, err)
	wantNoText(t, string(body), "a teammate")
}

// A user with read-only access is offered no way to break a lock.
func TestReadOnlyViewer(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	ctx := t.Context()
	do := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}

	space, _ := keys.NewSpace("")
	for user, access := range map[string]clientv3.PermissionType{
		"reader": clientv3.PermissionType(clientv3.PermRead), "writer": clientv3.PermissionType(clientv3.PermReadWrite),
	} {
		do(etcd.RoleAdd(ctx, user))
		for _, r := range space.Ranges("team/") {
			do(etcd.RoleGrantPermission(ctx, user, r.From, r.To, access))
		}
	}
	for _, user := range []string{"root", "reader", "writer"} {
		do(etcd.UserAdd(ctx, user, "secret"))
		do(etcd.UserGrantRole(ctx, user, user))
	}
	putClaim(t, etcd, space.Queue("team/a"), "somebody", 0)
	putClaim(t, etcd, space.Queue("team/a"), "somebody else", 0)
	do(etcd.AuthEnable(ctx))

	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	for user, want := range map[string]bool{"reader": false, "writer": true} {
		login, err := etcd.Authenticate(ctx, user, "secret")
		require.NoError(t, err)
		asUser := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})

		condition := user + " sees the holder, and a link to break it only with write access"
		require.Eventually(t, time.Minute, 50*time.Millisecond, condition, func() bool {
			w := httptest.NewRecorder()
			r := httptest.NewRequestWithContext(asUser, "GET", "/console/lock?name=team/a", nil)
			r.SetBasicAuth(user, "secret")
			s.ServeHTTP(w, r)
			says := func(text string) bool { return strings.Contains(w.Body.String(), text) }
			return says("Holding") && says("break=") == want && says("ask someone who can break locks") != want
		})
	}
}

// On-call staff can open every page, and see who has administered the cluster.
func TestViewerOfAllLocks(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	ctx := t.Context()

	space, _ := keys.NewSpace("")
	operator := admin.New(admin.Config{Etcd: etcd, Timeout: time.Minute})
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	require.NoError(t, operator.Grant(ctx, "oncall", space, "", admin.ReadOnly, func() (string, error) { return "secret", nil }))
	putClaim(t, etcd, space.Queue("billing"), "somebody", 0)
	require.NoError(t, operator.EnableAuth(ctx))

	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	login, err := etcd.Authenticate(ctx, "oncall", "secret")
	require.NoError(t, err)
	asUser := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})

	for path, want := range map[string]string{
		"":                    "billing",
		"/lock?name=billing":  "somebody",
		"/cluster":            cluster.Members[0].Name(),
		"/history":            "an anonymous client turned authentication on",
		"/history?show=admin": " administrative actions ",
	} {
		require.Eventually(t, 20*time.Second, 50*time.Millisecond, want+" on the page "+Path+path, func() bool {
			w := httptest.NewRecorder()
			r := httptest.NewRequestWithContext(asUser, "GET", Path+path, nil)
			r.SetBasicAuth("oncall", "secret")
			s.ServeHTTP(w, r)
			if w.Code != http.StatusOK || strings.Contains(w.Body.String(), "break=") {
				t.Fatalf("%s: got %d, want 200 and no link to break a lock: %s", path, w.Code, w.Body)
			}
			return strings.Contains(w.Body.String(), want)
		})
	}
}
