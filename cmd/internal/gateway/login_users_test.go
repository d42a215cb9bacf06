package gateway_test

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// enableUsers creates the users root and ann in a cluster. ann may use locks whose names
// begin with "ann/", and the records behind them.
func enableUsers(t *testing.T, cluster *clustertest.Cluster) {
	t.Helper()
	etcd := cluster.Client(t)
	ctx := t.Context()
	var errs []error
	do := func(_ any, err error) { errs = append(errs, err) }

	do(etcd.RoleAdd(ctx, "ann"))
	space, _ := keys.NewSpace("")
	for _, r := range space.Ranges("ann/") {
		do(etcd.RoleGrantPermission(ctx, "ann", r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite)))
	}

	for _, user := range []string{"root", "ann"} {
		do(etcd.UserAdd(ctx, user, "secret"))
		do(etcd.UserGrantRole(ctx, user, user))
	}

	do(etcd.AuthEnable(ctx))
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestCallersActAsThemselves(t *testing.T) {
	cluster := startMember(t)
	nobody := startAPIInMember(t, cluster)
	ann, wrong := nobody, nobody
	ann.user, ann.password = "ann", "secret"
	wrong.user, wrong.password = "ann", "guess"

	early := ann.take("ann/early", "ttl=60")
	enableUsers(t, cluster)
	ann.want(503, "PUT /v1/locks/ann/early", "", early) // the earlier login is no longer valid
	ann.want(200, "PUT /v1/locks/ann/early", "", early)

	if r := nobody.want(401, "POST /v1/locks/ann/a", ""); r.header.Get("WWW-Authenticate") == "" {
		t.Error("401 does not say how to log in")
	}
	wrong.want(401, "POST /v1/locks/ann/a", "")
	wrong.password = "not UTF-8: \xff"
	wrong.want(401, "POST /v1/locks/ann/a", "")

	held := ann.take("ann/a", "ttl=60")
	ann.want(423, "POST /v1/locks/ann/a?session=hold-x", "")
	ann.want(423, "POST /v1/locks/ann/a?session=hold-y&ttl=3&wait=5", "") // its claim is renewed while it waits
	ann.write(204, "PUT /v1/kv/ann/a?key=k", "v", held)
	ann.want(200, "POST /v1/runs/ann/a?tick="+monday, "", held)
	nobody.want(401, "PUT /v1/runs/ann/a?outcome=failed", "", held)
	ann.want(200, "PUT /v1/runs/ann/a?outcome=succeeded", "", held)

	root := ann
	root.user = "root"
	foreign := root.take("bob/job", "ttl=60")
	ann.want(403, "POST /v1/runs/bob/job?tick="+monday, "", foreign)
	root.want(200, "POST /v1/runs/bob/job?tick="+monday, "", foreign)
	ann.want(403, "PUT /v1/runs/bob/job?outcome=succeeded", "", foreign)

	ann.want(403, "POST /v1/locks/bob/a", "")
	ann.want(403, "POST /v1/locks/ann", "") // its claims begin with ann/, too
	ann.want(403, "GET /v1/locks/bob/a", "")
	ann.want(403, "GET /v1/locks/ann", "")
	ann.want(403, "GET /v1/locks", "")
	ann.want(200, "GET /v1/locks?prefix=ann/", "")

	nobody.want(401, "GET /v1/kv/ann/a?key=k", "", held)
	nobody.want(401, "DELETE /v1/locks/ann/a", "", held)
	ann.want(200, "PUT /v1/locks/ann/a?ttl=120", "", held)
	ann.want(204, "DELETE /v1/locks/ann/a", "", held)
}

// Wrong passwords keep nobody out, not even the same user at the same address.
func TestWrongPasswords(t *testing.T) {
	cluster := startMember(t)
	ann := startAPIInMember(t, cluster)
	enableUsers(t, cluster)
	ann.user, ann.password = "ann", "secret"

	guesser := ann
	for i := range 12 {
		guesser.password = fmt.Sprint("guess", i)
		guesser.want(401, "GET /v1/locks/ann/a", "")
	}

	ann.want(200, "GET /v1/locks/ann/a", "")
}

// One user cannot fill the quota of waiting requests, and a request for a free lock succeeds even over quota.
func TestWaitersOfOneUser(t *testing.T) {
	cluster := startMember(t)
	ann := startAPIInMember(t, cluster)
	ann.handler.SetMaxWaiting(4)
	enableUsers(t, cluster)
	ann.user, ann.password = "ann", "secret"
	root := ann
	root.user = "root"
	ann.take("ann/a", "ttl=60")

	ctx, cancel := context.WithCancel(t.Context())
	var waiters sync.WaitGroup
	defer waiters.Wait()
	defer cancel()
	for range 2 {
		waiters.Go(func() { _, _ = ann.try(ctx, "POST /v1/locks/ann/a?wait=60", "") })
	}
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "two requests wait", func() bool {
		return ann.want(423, "POST /v1/locks/ann/a", "").text("ahead") == "3"
	})

	if r := ann.want(429, "POST /v1/locks/ann/a?wait=60", ""); r.header.Get("Retry-After") == "" || r.text("owner") != "ann" {
		t.Errorf("429 does not say when to try again, or who holds the lock: %s", r.body)
	}
	ann.want(200, "POST /v1/locks/ann/free?wait=60", "")
	root.want(423, "POST /v1/locks/ann/a?wait=1", "")
}

// A gateway has no login of its own, and a caller's login is valid in only one cluster. The gateway still
// detects that its endpoints belong to two clusters.
func TestGatewayOfTwoClusters(t *testing.T) {
	t.Parallel()
	one, other := startMember(t), startMember(t)
	enableUsers(t, one)
	enableUsers(t, other)

	// A gateway waits only briefly for the second cluster, so on a stalled machine it may use the first. The test then retries.
	require.Eventually(t, require.Timeout, 100*time.Millisecond, "a new gateway refuses its first request", func() bool {
		r := startGateway(t, one.Endpoint(0), other.Endpoint(0)).as("ann").send("POST /v1/locks/ann/orders?shared=true", "")
		if r.status != 200 && (r.status != 503 || !strings.Contains(r.body, "two clusters")) {
			t.Fatalf("got %d %s, want a 503 that names the two clusters", r.status, r.body)
		}
		return r.status != 200
	})
}

// A break is recorded under the caller's user and address, and the former holder's error responses include both.
func TestBreakNamesItsCaller(t *testing.T) {
	cluster := startMember(t)
	ann := startAPIInMember(t, cluster)
	ann.user, ann.password = "ann", "secret"
	enableUsers(t, cluster)
	held := ann.take("ann/a", "ttl=60")
	_, token, _ := strings.Cut(held, "#")

	ann.want(400, "POST /v1/break/ann/a?reason=%1B&token="+token, "")
	ann.want(200, "POST /v1/break/ann/a?reason=hangs&token="+token, "")

	for _, request := range []string{"GET /v1/verify/ann/a", "PUT /v1/locks/ann/a", "PUT /v1/kv/ann/a?key=k"} {
		r := ann.want(409, request, "", held, "Fence-Revision: 0")
		if got := r.text("detail"); !strings.Contains(got, "broken by user ann (127.0.0.1:") || !strings.Contains(got, `"hangs"`) {
			t.Errorf("%s: got %q, want the user, its address and the reason", request, got)
		}
	}
}

// A waiting request keeps its place while other users are granted roles, although plain etcd would invalidate its signed token.
func TestWaiterKeepsItsPlaceThroughAGrant(t *testing.T) {
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, JWT: true})
	require.NoError(t, err)
	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.AuthTokens.KeyFile = filepath.Join(dir, "jwt.key")
	}})
	enableUsers(t, members)
	ann := startAPIInMember(t, members).as("ann")
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"})

	held := ann.take("ann/a", "ttl=60")
	answer := ann.sendAsync(t.Context(), "POST /v1/locks/ann/a?wait=60&ttl=60")
	place := awaitClaims(t, root, "ann/a", 2).Waiters[0].Token
	if r := ann.want(200, "GET /v1/locks/ann/a", ""); strings.Contains(r.body, "skipped") {
		t.Errorf("got %s, want a search for deadlocks under ann's prefix", r.body)
	}

	addColleagues(t, members, 2)
	ann.want(204, "DELETE /v1/locks/ann/a", "", held)
	if r := awaitReply(t, answer); r.status != 200 || !strings.Contains(r.body, fmt.Sprint(place)) {
		t.Errorf("got %d %s, want the lock with the token %d", r.status, r.body, place)
	}
}

func TestWaiterWhosePasswordIsChanged(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	cfg := gateway.Config{Client: client.Config{Endpoints: members.Endpoints()}, AsMember: hooks.Of(members.Members[0]).AsMember}
	ann := startAPI(t, cfg).as("ann")
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"})

	held, err := root.Lock(t.Context(), "ann/a")
	require.NoError(t, err)
	answer := ann.sendAsync(t.Context(), "POST /v1/locks/ann/a?wait=60&ttl=60")
	awaitClaims(t, root, "ann/a", 2)

	_, err = root.Etcd().UserChangePassword(t.Context(), "ann", "new")
	require.NoError(t, err)
	require.NoError(t, held.Unlock(t.Context()))
	if r := awaitReply(t, answer); r.status != 401 {
		t.Errorf("got %d %s, want 401", r.status, r.body)
	}
	ann.as("root").want(200, "POST /v1/locks/ann/a", "") // no claim is left
}

// Claims and releases are recorded under the caller's user, in a session as for a hold.
func TestHistoryNamesTheCaller(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	ann := startAPIInMember(t, members).as("ann")
	root := ann.as("root")

	s := ann.openSession("ttl=60&prefix=ann/")
	ann.take("ann/a", s.request(1))
	ann.want(204, "DELETE /v1/locks/ann/a?"+s.request(1), "")
	root.want(204, "DELETE /v1/locks/ann/a", "", ann.take("ann/a", "ttl=60"))
	ann.want(204, "DELETE /v1/locks/ann/a", "", root.take("ann/a", "ttl=60"))
	ann.take("ann/a", s.request(3))
	ann.want(204, "DELETE "+s.path(), "")

	const want = "[{acquired ann} {released ann} {acquired ann} {released root} " +
		"{acquired root} {released ann} {acquired ann} {released ann}]"
	var got struct{ Events []struct{ Kind, User string } }
	require.Eventually(t, require.Timeout, 20*time.Millisecond, "eight events", func() bool {
		require.NoError(t, json.Unmarshal([]byte(ann.want(200, "GET /v1/history?prefix=ann/", "").body), &got))
		return len(got.Events) >= 8
	})
	if fmt.Sprint(got.Events) != want {
		t.Errorf("got %v, want %s", got.Events, want)
	}
}

func TestDenialNamesTheUserAndThePrefix(t *testing.T) {
	cluster := startMember(t)
	ann := startAPIInMember(t, cluster)
	held := ann.take("bob/a", "ttl=60")
	enableUsers(t, cluster)
	ann.user, ann.password = "ann", "secret"

	refusals := map[string]reply{
		"a commit":         ann.commit(403, lockIn(held, "0", putIn("k", "v"))),
		"an update's read": ann.want(403, "POST /v1/update/read", updateOf("", "", named("bob/a")), asJSON),
		"an update":        ann.updater("ann/").commitAs(403, 1, updateOf("1-1", "", named("bob/a", putIn("k", "v")))),
	}
	for _, request := range []string{
		"POST /v1/sessions?prefix=bob/", "POST /v1/locks/bob/a", "PUT /v1/locks/bob/a", "DELETE /v1/locks/bob/a", "GET /v1/locks/bob/a",
		"GET /v1/locks?prefix=bob/", "GET /v1/kv/bob/a?key=k", "GET /v1/peek/bob/a?key=k", "GET /v1/peek?prefix=bob/",
		"GET /v1/history?name=bob/a", "GET /v1/events?prefix=bob/", "POST /v1/runs/bob/a?tick=" + monday,
	} {
		refusals[request] = ann.want(403, request, "", held)
	}

	for request, refusal := range refusals {
		detail := refusal.text("detail")
		if !strings.HasSuffix(refusal.text("type"), "#denied") || !strings.Contains(detail, `user "ann"`) ||
			!strings.Contains(detail, `prefix "bob/"`) {
			t.Errorf("%s: got %s, want a denial with the user and the prefix", request, refusal.body)
		}
	}
}
