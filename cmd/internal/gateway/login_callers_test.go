package gateway_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// withCertificate returns the API as it is called by the owner of a certificate that the server has verified.
func (a api) withCertificate(name string) api {
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: name}}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
		a.handler.ServeHTTP(w, r)
	}))
	a.t.Cleanup(server.Close)
	return api{t: a.t, handler: a.handler, url: server.URL}
}

// startInterceptedAPI starts the API and the console of the first member, with an interceptor on their connection.
func startInterceptedAPI(t *testing.T, members *clustertest.Cluster, interceptor grpc.DialOption) api {
	t.Helper()
	cfg := client.Config{Endpoints: members.Endpoints()[:1], DialOptions: []grpc.DialOption{interceptor}, RequestTimeout: require.Timeout}

	pages := require.Must(console.New(console.Config{Client: cfg}))(t)
	t.Cleanup(func() { _ = pages.Close() })
	return startAPI(t, gateway.Config{Client: cfg, Console: pages, OnBehalf: hooks.Of(members.Members[0]).OnBehalf})
}

// observedWatches reports the key of each watch on a stream.
type observedWatches struct {
	grpc.ClientStream
	onWatch func(key string)
}

func (s observedWatches) SendMsg(m any) error {
	if req, ok := m.(*pb.WatchRequest); ok && req.GetCreateRequest() != nil {
		s.onWatch(string(req.GetCreateRequest().Key))
	}
	return s.ClientStream.SendMsg(m)
}

// A watch has the rights of whoever opened its stream.
func TestCallersNeverShareAWatchStream(t *testing.T) {
	var mu sync.Mutex
	loginByKey := map[string]string{}
	observe := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		md, _ := metadata.FromOutgoingContext(ctx)
		stream, err := open(ctx, desc, cc, method, opts...)
		return observedWatches{stream, func(key string) {
			mu.Lock()
			defer mu.Unlock()
			loginByKey[key] = strings.Join(slices.Concat(md[rpctypes.TokenFieldNameGRPC], md[keys.OnBehalf]), " ")
		}}, err
	}

	members := startMember(t)
	enableUsers(t, members)
	a := startInterceptedAPI(t, members, grpc.WithChainStreamInterceptor(observe))
	waiters := map[string]api{
		"ann/a": a.as("root"),
		"ann/b": a.as("ann"),
		"ann/c": a.withCertificate("root"),
		"ann/d": a.withCertificate("ann"),
	}
	for lock, caller := range waiters {
		caller.take(lock, "ttl=60")
		caller.sendAsync(t.Context(), "POST /v1/locks/"+lock+"?wait=60&ttl=60")
	}

	var logins []string
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "each waiter has a watch", func() bool {
		mu.Lock()
		defer mu.Unlock()
		logins = slices.Sorted(maps.Values(loginByKey))
		return len(logins) == len(waiters)
	})
	if got := slices.Compact(logins); len(got) != len(waiters) || got[0] == "" {
		t.Errorf("got streams with the logins %q, want one for each of %d callers", got, len(waiters))
	}
}

func TestMembersSecretReachesNoOtherMember(t *testing.T) {
	var receivers sync.Map
	observe := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		var member peer.Peer
		err := invoke(ctx, method, req, reply, cc, append(opts, grpc.Peer(&member))...)
		if md, _ := metadata.FromOutgoingContext(ctx); md[keys.OnBehalf] != nil && member.Addr != nil {
			receivers.Store(member.Addr.String(), true)
		}
		return err
	}

	members := clustertest.Start(t, 2)
	ann := startInterceptedAPI(t, members, grpc.WithChainUnaryInterceptor(observe)).withCertificate("ann")
	ann.take("a", "ttl=60")
	for _, path := range []string{"/v1/history", "/v1/cluster", "/console/cluster", "/console/lock?name=a"} {
		ann.want(200, "GET "+path, "")
	}
	for i, endpoint := range members.Endpoints() {
		if _, got := receivers.Load(endpoint); got != (i == 0) {
			t.Errorf("member %d received the secret: got %v, want %v", i, got, i == 0)
		}
	}

	own, all := hooks.Of(members.Members[0]), client.Config{Endpoints: members.Endpoints()}
	for _, cfg := range []gateway.Config{{Client: all, OnBehalf: own.OnBehalf}, {Client: all, AsMember: own.AsMember}} {
		if handler, err := gateway.New(cfg); err == nil {
			_ = handler.Close()
			t.Error("got an API that sends the secret to several endpoints, want an error")
		}
	}
}

// The API and the console connect with root's certificate here, which must never take the place of a caller.
func TestCallWithoutACallerHasNoRights(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"root"}}))(t)
	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS = cluster.TLS{CertFile: file("127.0.0.1.pem"), KeyFile: file("127.0.0.1.key")}
		cfg.ClientTLS.CAFile = file("ca.pem")
		cfg.ClientTLS.ClientCertAuth = true
	}})
	own := hooks.Of(members.Members[0])

	cfg := client.Config{Endpoints: members.Endpoints(), RequestTimeout: require.Timeout}
	cfg.TLSFiles = client.TLSFiles{CACert: file("ca.pem"), Cert: file("root.pem"), Key: file("root.key")}
	root := newClient(t, cfg)
	require.Must(root.Etcd().UserAdd(ctx, "root", "secret"))(t)
	require.Must(root.Etcd().UserGrantRole(ctx, "root", "root"))(t)
	require.Must(root.Etcd().AuthEnable(ctx))(t)
	require.Must(root.Inspect(ctx, "a"))(t)

	for name, cfg := range map[string]gateway.Config{"gateway": {Client: cfg}, "member": {Client: cfg, Txn: own.Txn}} {
		a := startAPI(t, cfg)
		a.as("root").want(200, "GET /v1/locks", "")

		c := a.handler.Client()
		watched := <-c.Etcd().Watch(ctx, "a", clientv3.WithCreatedNotify())
		for call, err := range map[string]error{
			"inspect":      require.ErrOf(c.Inspect(ctx, "a")),
			"lock":         require.ErrOf(c.TryLock(ctx, "a")),
			"history":      require.ErrOf(history.Read(ctx, c, history.Query{})),
			"direct put":   require.ErrOf(c.Etcd().Put(ctx, "a", "")),
			"direct watch": watched.Err(),
		} {
			if err == nil || !strings.Contains(err.Error(), rpctypes.ErrUserEmpty.Error()) {
				t.Errorf("%s, %s: got %v, want %v", name, call, err, rpctypes.ErrUserEmpty)
			}
		}
		require.Must(c.Inspect(own.AsMember(ctx), "a"))(t)

		// The member itself must refuse. etcd's handler would refuse too, but a shared proposal bypasses that.
		raftIndex := func() uint64 { return require.Must(root.Etcd().Status(ctx, members.Endpoints()[0]))(t).RaftIndex }
		before := raftIndex()
		if _, err := c.Etcd().Put(ctx, "a", ""); err == nil || raftIndex() != before {
			t.Errorf("%s: got %v and %d Raft entries for a put, want a refusal and none", name, err, raftIndex()-before)
		}
	}

	pages := require.Must(console.New(console.Config{Client: cfg}))(t)
	defer pages.Close()
	page := httptest.NewRecorder()
	pages.ServeHTTP(page, httptest.NewRequestWithContext(ctx, "GET", console.Path, nil))
	if page.Code != 401 {
		t.Errorf("console: got %d, want 401", page.Code)
	}
}

// The engine must look up the caller's token for each request, because the API replaces it during a wait.
func TestWaiterOutlastsItsToken(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, JWT: true}))(t)
	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.AuthTokens = cluster.AuthTokens{KeyFile: filepath.Join(dir, "jwt.key"), TTL: 6 * time.Second}
	}})
	enableUsers(t, members)
	ann := startAPIInMember(t, members).as("ann")
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"})

	held := ann.take("ann/a", "ttl=60")
	answer := ann.sendAsync(t.Context(), "POST /v1/locks/ann/a?wait=60&ttl=60")
	awaitClaims(t, root, "ann/a", 2)

	etcd := members.Client(t)
	later := require.Must(etcd.Authenticate(t.Context(), "ann", "secret"))(t)
	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, later.Token)
	require.Eventually(t, require.Timeout, 100*time.Millisecond, "even a later token expires", func() bool {
		return errors.Is(require.ErrOf(etcd.MemberList(ctx)), rpctypes.ErrInvalidAuthToken)
	})

	ann.want(204, "DELETE /v1/locks/ann/a", "", held)
	if r := awaitReply(t, answer); r.status != 200 {
		t.Errorf("got %d %s, want the lock", r.status, r.body)
	}
}
