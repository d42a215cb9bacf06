package gateway_test

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/history"
)

// stallHistory lets a client's first request to follow the history succeed, and makes its later ones hang.
func stallHistory() []grpc.DialOption {
	var begun atomic.Bool
	stall := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		next grpc.UnaryInvoker, o ...grpc.CallOption) error {
		if path.Base(method) == history.TailMethod && begun.Swap(true) {
			<-ctx.Done()
		}
		return next(ctx, method, req, reply, cc, o...)
	}

	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(stall)}
}

// The subject of a workload's JWT, and the user that it stands for.
const workload, workloadUser = "system:serviceaccount:billing:api", "k8s/billing/api"

// startMemberWithIssuer starts a member that trusts a new issuer. It has the users of enableUsers, and workloadUser with the rights of ann.
func startMemberWithIssuer(t *testing.T) (_ *clustertest.Cluster, _ *issuer.Issuer, root *client.Client) {
	t.Helper()
	dir := t.TempDir()
	do := func(_ any, err error) { require.NoError(t, err) }
	do(certs.Create(certs.Config{Dir: dir, JWT: true}))
	platform, err := issuer.Start(dir)
	require.NoError(t, err)
	t.Cleanup(platform.Close)

	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.AuthTokens.KeyFile = filepath.Join(dir, "jwt.key")
		cfg.Issuers = []cluster.Issuer{{URL: platform.URL, Prefix: "k8s/", CAFile: platform.CAFile}}
	}})

	enableUsers(t, members)
	root = newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"})
	do(root.Etcd().UserAddWithOptions(t.Context(), workloadUser, "", &clientv3.UserAddOptions{NoPassword: true}))
	do(root.Etcd().UserGrantRole(t.Context(), workloadUser, "ann"))
	return members, platform, root
}

// Requests and streams end when their JWT expires, but a waiter in a session can resume with the next JWT.
func TestRequestsEndWithTheirJWT(t *testing.T) {
	members, platform, root := startMemberWithIssuer(t)
	settings := client.Config{Endpoints: members.Endpoints()}
	pages, err := console.New(console.Config{Client: settings})
	require.NoError(t, err)
	t.Cleanup(func() { _ = pages.Close() })
	a := startAPI(t, gateway.Config{Client: settings, Console: pages})
	stalled := startAPI(t, gateway.Config{Client: client.Config{Endpoints: members.Endpoints(), DialOptions: stallHistory()}})

	lasting := "Authorization: Bearer " + platform.JWT(workload, time.Hour)
	held := "Fencing-Token: " + a.want(200, "POST /v1/locks/ann/a?ttl=60", "", lasting).header.Get("Fencing-Token")
	a.want(403, "POST /v1/locks/bob/a", "", lasting)
	a.want(200, "GET /console", "", lasting).wantBody(t, workloadUser, "name=ann%2Fa")
	a.want(401, "GET /v1/locks/ann/a", "", "Authorization: Bearer a.b.c").wantBody(t, "malformed")

	text := platform.JWT(workload, 5*time.Second)
	brief := "Authorization: Bearer " + text
	asPassword := a
	asPassword.user, asPassword.password = workloadUser, text
	stalled.user, stalled.password = workloadUser, text
	s := session(a.want(200, "POST /v1/sessions?prefix=ann/&ttl=60", "", brief).header.Get("Session"))
	requests := []string{"POST /v1/locks/ann/a?wait=20&" + s.request(1), "POST /v1/locks/ann/a?wait=20&ttl=60&session=hold-x"}
	var waiters []<-chan reply
	for i, request := range requests {
		waiters = append(waiters, a.sendAsync(t.Context(), request, brief))
		awaitClaims(t, root, "ann/a", 2+i)
	}
	before := awaitClaims(t, root, "ann/a", 3)
	if got := before.Holders[0].Owner; got != workloadUser {
		t.Errorf("got the owner %q, want the JWT's user %q", got, workloadUser)
	}

	page := a.sendAsync(t.Context(), "GET /console", brief, "Accept: text/event-stream")
	for _, events := range []stream{asPassword.events("ann/"), stalled.events("ann/")} {
		events.awaitLine(`"status":401`)
	}
	awaitReply(t, page).wantBody(t, "data:")
	for _, waiter := range waiters {
		if r := awaitReply(t, waiter); r.status != 401 || !strings.Contains(r.body, "expired at") {
			t.Errorf("a waiter whose JWT expires: got %d %s, want 401 with the reason", r.status, r.body)
		}
	}

	a.want(401, "GET /v1/locks/ann/a", "", brief)
	asPassword.want(401, "GET /v1/locks/ann/a", "")
	a.want(401, "GET /console", "", brief)

	a.want(204, "DELETE /v1/locks/ann/a", "", lasting, held)
	resume := func(i int) {
		t.Helper()
		got := a.want(200, requests[i], "", lasting).header.Get("Fencing-Token")
		if want := fmt.Sprintf("ann/a#%d", before.Waiters[i].Token); got != want {
			t.Errorf("%s: got %s, want %s from before the expiry", requests[i], got, want)
		}
	}
	resume(0)
	a.want(204, "DELETE "+s.path(), "", lasting)
	resume(1)

	platform.Override(http.NotFound)
	platform.Rotate()
	a.want(503, "GET /v1/locks/ann/a", "", "Authorization: Bearer "+platform.JWT(workload, time.Hour)).wantBody(t, "cannot fetch")
}

func TestRefusalsSayThatAuthenticationIsOff(t *testing.T) {
	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS.ClientCertOptional = true
	}})
	a := startAPI(t, gateway.Config{Client: client.Config{Endpoints: members.Endpoints()}})
	a.want(401, "POST /v1/locks/a", "").wantBody(t, "authentication is off", "auth enable")
	a.want(503, "POST /v1/locks/a", "", "Authorization: Bearer a.b.c").wantBody(t, "authentication is off", "auth enable")
}
