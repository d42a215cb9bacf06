package httpapi_test

import (
	"net"
	"net/http"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

// enableUsers creates the users root and ann in a cluster. ann may use locks whose names
// begin with "ann/", and the records behind them.
func enableUsers(t *testing.T, cluster *clustertest.Cluster) {
	t.Helper()
	etcd, ctx := cluster.Client(t), t.Context()
	var errs []error
	do := func(_ any, err error) { errs = append(errs, err) }
	do(etcd.RoleAdd(ctx, "ann"))
	for _, kind := range []string{"lock/", "fence/", "kv/"} {
		from := "fencelock/" + kind + "ann/"
		do(etcd.RoleGrantPermission(ctx, "ann", from, clientv3.GetPrefixRangeEnd(from), clientv3.PermissionType(clientv3.PermReadWrite)))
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
	cluster := oneMember(t)
	nobody := serve(t, cluster.Endpoints()...)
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
	held := ann.take("ann/a", "ttl=60")
	ann.want(423, "POST /v1/locks/ann/a?id=x", "")
	ann.want(423, "POST /v1/locks/ann/a?id=y&ttl=3&wait=5", "") // its claim is renewed while it waits
	ann.want(204, "PUT /v1/kv/ann/a?key=k", "v", held)
	ann.want(403, "POST /v1/locks/bob/a", "")
	ann.want(403, "POST /v1/locks/ann", "") // its claims begin with ann/, too
	ann.want(403, "GET /v1/locks/bob/a", "")
	ann.want(403, "GET /v1/locks", "")
	nobody.want(401, "GET /v1/kv/ann/a?key=k", "", held)
	nobody.want(401, "DELETE /v1/locks/ann/a", "", held)
	ann.want(200, "PUT /v1/locks/ann/a?ttl=120", "", held)
	ann.want(204, "DELETE /v1/locks/ann/a", "", held)
}

// A password guesser is throttled, but the real user is not.
func TestWrongPasswords(t *testing.T) {
	cluster := oneMember(t)
	ann := serve(t, cluster.Endpoints()...)
	enableUsers(t, cluster)
	ann.user, ann.password = "ann", "secret"
	guesser, root := ann, ann
	guesser.password, root.user = "guess", "root"
	tries := 1
	for ; tries <= 20 && guesser.send("GET /v1/locks/ann/a", "").status == 401; tries++ {
	}
	if r := guesser.want(429, "GET /v1/locks/ann/a", ""); r.header.Get("Retry-After") == "" || r.text("type") == "" {
		t.Errorf("after %d wrong passwords: %v %s", tries, r.header, r.body)
	}
	root.want(200, "GET /v1/locks/ann/a", "")
	ann.want(429, "GET /v1/locks/ann/a", "")
	elsewhere := &http.Transport{DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).DialContext}
	defer elsewhere.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, ann.url+"/v1/locks/ann/a", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.SetBasicAuth("ann", "secret")
	resp, err := elsewhere.RoundTrip(req)
	if err != nil || resp.StatusCode != 200 {
		t.Fatalf("from another address: %v, %v", resp, err)
	}
	resp.Body.Close()
	ann.want(200, "GET /v1/locks/ann/a", "") // the password is known to be right by now
}
