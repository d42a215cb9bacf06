package browser

import (
	"context"
	"flag"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) {
	// The tests mostly wait for timeouts, so by default more of them run at once than there are cores.
	_ = flag.Set("test.parallel", "4")
	clustertest.Main(m)
}

type fixture struct {
	*testing.T
	cluster *clustertest.Cluster
	etcd    *clientv3.Client
	space   keys.Space
	leases  map[string]clientv3.LeaseID // by owner
}

func newFixture(t *testing.T, members int) *fixture {
	t.Helper()
	floor := func(_ int, cfg *cluster.Config) { cfg.TokenFloor = 1798261093000000 } // 16 digits, as from a clock
	c := clustertest.StartConfig(t, clustertest.Config{Members: members, Edit: floor})
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	return &fixture{t, c, c.Client(t), space, map[string]clientv3.LeaseID{}}
}

// startConsole serves the console as a member does, and returns its address.
func (f *fixture) startConsole(breaks bool) string {
	f.Helper()
	return f.startGateway(breaks).URL
}

func (f *fixture) startGateway(breaks bool) *httptest.Server {
	f.Helper()
	cfg := client.Config{Endpoints: f.cluster.Endpoints()}
	pages, err := console.New(console.Config{Client: cfg, Break: breaks})
	require.NoError(f, err)
	api, err := gateway.New(gateway.Config{Client: cfg, Console: pages})
	require.NoError(f, err)

	server := httptest.NewServer(api)
	f.Cleanup(func() {
		if err := api.Close(); err != nil {
			f.Error(err)
		}
		server.Close()
		if err := pages.Close(); err != nil {
			f.Error(err)
		}
	})
	return server
}

func (f *fixture) newClient(owner string) *client.Client {
	f.Helper()
	c, err := client.New(client.Config{Endpoints: f.cluster.Endpoints(), Owner: owner})
	require.NoError(f, err)
	f.Cleanup(func() { _ = c.Close() })
	return c
}

// claim puts a backdated claim under its owner's lease, which is kept alive.
func (f *fixture) claim(queue, owner string, ago time.Duration, labels map[string]string, value string) {
	f.Helper()
	lease := f.leases[owner]
	if lease == 0 {
		lease = f.newLease(f.Context(), 60)
		f.leases[owner] = lease
	}
	f.put(queue, owner, ago, labels, value, lease)
}

// newLease returns a lease that is renewed until ctx ends.
func (f *fixture) newLease(ctx context.Context, ttl int64) clientv3.LeaseID {
	f.Helper()
	granted, err := f.etcd.Grant(ctx, ttl)
	require.NoError(f, err)

	answers, err := f.etcd.KeepAlive(ctx, granted.ID)
	require.NoError(f, err)
	go func() {
		for range answers {
		}
	}()
	return granted.ID
}

func (f *fixture) put(queue, owner string, ago time.Duration, labels map[string]string, value string, lease clientv3.LeaseID) {
	f.Helper()
	v := keys.ClaimValue{Claimant: keys.Claimant{Owner: owner, Labels: labels}, Mode: keys.Exclusive, Since: time.Now().Add(-ago)}
	if value != "" {
		v.Value = []byte(value)
		v.Labels = keys.Election.Labels()
	}

	key := keys.ClaimIn(queue, int64(lease), len(queue))
	require.NoError(f, require.ErrOf(f.etcd.Put(context.WithoutCancel(f.Context()), key, v.Encode(), clientv3.WithLease(lease))))
}

// hold takes a lock for two hours over HTTP, so that it belongs to no process.
func (f *fixture) hold(name, owner, reason string) {
	f.Helper()
	api := f.startGateway(false).Config.Handler
	send := func(method string, query url.Values, sequencer string) string {
		r := httptest.NewRequestWithContext(f.Context(), method, "http://localhost/v1/locks/"+name+"?"+query.Encode(), nil)
		r.Header.Set("Fencing-Token", sequencer)
		w := httptest.NewRecorder()
		api.ServeHTTP(w, r)
		if w.Code != http.StatusOK {
			f.Fatalf("%s %s: got %d, want 200: %s", method, name, w.Code, w.Body)
		}
		return w.Header().Get("Fencing-Token")
	}

	sequencer := send(http.MethodPost, url.Values{"owner": {owner}, "reason": {reason}}, "")
	send(http.MethodPut, url.Values{"ttl": {"7200"}}, sequencer)
}

// enableUsers adds root with the password "secret", and mara with "word", who may use the locks below orders/.
func (f *fixture) enableUsers() {
	f.Helper()
	ctx := f.Context()
	require.NoError(f, require.ErrOf(f.etcd.UserAdd(ctx, "root", "secret")))
	require.NoError(f, require.ErrOf(f.etcd.UserGrantRole(ctx, "root", "root")))

	require.NoError(f, require.ErrOf(f.etcd.UserAdd(ctx, "mara", "word")))
	require.NoError(f, require.ErrOf(f.etcd.RoleAdd(ctx, "orders")))
	require.NoError(f, require.ErrOf(f.etcd.UserGrantRole(ctx, "mara", "orders")))
	for _, r := range f.space.Ranges("orders/") {
		_, err := f.etcd.RoleGrantPermission(ctx, "orders", r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite))
		require.NoError(f, err)
	}

	require.NoError(f, require.ErrOf(f.etcd.AuthEnable(ctx)))
}
