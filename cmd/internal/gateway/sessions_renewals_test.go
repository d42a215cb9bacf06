//go:build long

package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/raftlog"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func (s session) lease(t *testing.T) int64 {
	hex, _, _ := strings.Cut(string(s), ".")
	id, err := strconv.ParseInt(hex, 16, 64)
	require.NoError(t, err)
	return id
}

// renewByGRPC renews the lease of a session in the way that a Go client renews its own.
func renewByGRPC(t *testing.T, c *client.Client, s session) error {
	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	engine := core.Of(c)
	_, err := lease.Of(engine.Conn, engine.Clock, s.lease(t)).Renew(ctx)
	return err
}

// lagBehind makes the only member commit a change without applying it. catchUp returns when the change has been applied.
func lagBehind(t *testing.T, members *clustertest.Cluster, root *client.Client, change func() error) (catchUp func()) {
	t.Helper()
	committed := func() uint64 {
		status, err := root.Etcd().Status(t.Context(), members.Endpoint(0))
		require.NoError(t, err)
		return status.RaftIndex
	}

	raftlog.AwaitVersion(t, members.Endpoint(0))
	resume := hooks.Of(members.Members[0]).PauseApply()
	t.Cleanup(resume)

	before := committed()
	var changing sync.WaitGroup
	changing.Go(func() { _ = change() }) // it may time out, and is applied all the same
	require.Eventually(t, require.Timeout, time.Millisecond, "the change is committed", func() bool { return committed() > before })

	return func() {
		resume()
		changing.Wait()
		_, err := root.Etcd().Get(t.Context(), "anything")
		require.NoError(t, err)
	}
}

// A member decides renewals from the state that it has applied. So renewals succeed while it lags behind a change that
// forbids them, and are refused as soon as it has caught up.
func TestRenewalsAtAMemberThatLags(t *testing.T) {
	t.Parallel()
	changes := map[string]struct {
		apply  func(ctx context.Context, root *clientv3.Client, user string, lease int64) (any, error)
		status int
		err    error
	}{
		"revoked lease": {func(ctx context.Context, root *clientv3.Client, _ string, lease int64) (any, error) {
			return root.Revoke(ctx, clientv3.LeaseID(lease))
		}, 410, lease.ErrGone},
		"withdrawn rights": {func(ctx context.Context, root *clientv3.Client, user string, _ int64) (any, error) {
			return root.UserRevokeRole(ctx, user, "ann")
		}, 403, rpctypes.ErrPermissionDenied},
		"deleted user": {func(ctx context.Context, root *clientv3.Client, user string, _ int64) (any, error) {
			return root.UserDelete(ctx, user)
		}, 401, rpctypes.ErrInvalidAuthToken},
		"changed password": {func(ctx context.Context, root *clientv3.Client, user string, _ int64) (any, error) {
			return root.UserChangePassword(ctx, user, "new")
		}, 401, rpctypes.ErrInvalidAuthToken},
	}

	for name, change := range changes {
		for login, user := range map[string]string{"password": "ann", "JWT": workloadUser} {
			if name == "changed password" && login == "JWT" {
				continue
			}
			t.Run(name+"/"+login, func(t *testing.T) {
				t.Parallel()
				members, platform, root := startMemberWithIssuer(t)
				web := startGateway(t, members.Endpoints()...).as(user)
				cfg := client.Config{Endpoints: members.Endpoints(), Username: user, Password: "secret", RequestTimeout: require.Timeout}
				if login == "JWT" {
					web.password = platform.JWT(workload, time.Hour)
					cfg.Username, cfg.Password = "", ""
					cfg.JWTFile = filepath.Join(t.TempDir(), "token")
					require.NoError(t, issuer.WriteFile(cfg.JWTFile, web.password))
				}

				s := web.openSession("ttl=60&prefix=ann/")
				holder := newClient(t, cfg)

				catchUp := lagBehind(t, members, root, func() error {
					_, err := change.apply(t.Context(), root.Etcd(), user, s.lease(t))
					return err
				})
				web.handler.MakeLoginsDue()
				if login == "JWT" { // not even a first login waits
					web.password = platform.JWT(workload, 2*time.Hour)
					holder = newClient(t, cfg)
				}

				if r := web.want(200, "PUT "+s.path(), ""); strings.Contains(r.body, "claims") {
					t.Errorf("got %s, want no list of claims from a member that lags", r.body)
				}
				require.NoError(t, renewByGRPC(t, holder, s))

				catchUp()
				web.want(change.status, "PUT "+s.path(), "")
				err := renewByGRPC(t, holder, s)
				if !errors.Is(err, change.err) && !(change.status == 401 && errors.Is(err, rpctypes.ErrAuthFailed)) {
					t.Errorf("a renewal by gRPC after the change: got %v, want %v", err, change.err)
				}
			})
		}
	}
}

// A member that lags neither refuses a user that has just been added, nor admits a password that has just been changed.
func TestLoginsThatWaitForAMemberThatLags(t *testing.T) {
	t.Parallel()
	members, platform, root := startMemberWithIssuer(t)
	anybody := members.Client(t)
	catchUp := lagBehind(t, members, root, func() error {
		_, err := root.Etcd().UserAddWithOptions(t.Context(), "k8s/new", "", &clientv3.UserAddOptions{NoPassword: true})
		return err
	})

	jwt := platform.JWT("new", time.Hour)
	for user, password := range map[string]string{"": jwt, "ann": "secret"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		_, err := anybody.Authenticate(ctx, user, password)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the login of %q: got %v, want it to wait", user, err)
		}
	}

	catchUp()
	_, err := anybody.Authenticate(t.Context(), "", jwt)
	require.NoError(t, err)
}

// A session is stored under the prefix of its first lock, and ends for all its locks if that prefix is taken away.
func TestLosingOnePrefixEndsASharedSession(t *testing.T) {
	t.Parallel()
	members := startMember(t)
	enableUsers(t, members)
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"}).Etcd()
	do := func(_ any, err error) { require.NoError(t, err) }

	do(root.RoleAdd(t.Context(), "orders"))
	space, _ := keys.NewSpace("")
	for _, r := range space.Ranges("orders/") {
		do(root.RoleGrantPermission(t.Context(), "orders", r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	do(root.UserGrantRole(t.Context(), "ann", "orders"))

	ann := startGateway(t, members.Endpoints()...).as("ann")
	s := ann.openSession("ttl=60&prefix=orders/")
	ann.take("ann/a", s.request(1))

	goClient := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "ann", Password: "secret"})
	goSession, err := goClient.NewSession(t.Context(), time.Minute)
	require.NoError(t, err)
	do(goSession.Lock(t.Context(), "orders/b"))
	do(goSession.Lock(t.Context(), "ann/b"))

	do(root.UserRevokeRole(t.Context(), "ann", "orders"))
	ann.want(403, "PUT "+s.path(), "")
	if err := renewByGRPC(t, goClient, session(fmt.Sprintf("%x", goSession.Lease()))); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("the Go client's renewal: got %v, want %v", err, rpctypes.ErrPermissionDenied)
	}
}

// countLogins counts a client's concurrent logins, and fails the test if there are more than most.
func countLogins(t *testing.T, most int64) (_ []grpc.DialOption, underWay *atomic.Int64) {
	underWay = new(atomic.Int64)
	count := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		next grpc.UnaryInvoker, o ...grpc.CallOption) error {
		if path.Base(method) == "Authenticate" {
			defer underWay.Add(-1)
			if underWay.Add(1) == most+1 {
				t.Errorf("got more than %d logins under way", most)
			}
		}
		return next(ctx, method, req, reply, cc, o...)
	}

	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)}, underWay
}

// A stranger at the holders' own address keeps more logins open than the API's connection has streams.
func TestHoldersBesideAStranger(t *testing.T) {
	const connections, requests = 24, 200
	members, platform, _ := startMemberWithIssuer(t)
	options, underWay := countLogins(t, 128)
	cfg := client.Config{Endpoints: members.Endpoints(), DialOptions: options, RequestTimeout: require.Timeout}
	web := startAPI(t, gateway.Config{Client: cfg})
	byPassword, byJWT := web.as("ann"), web.as(workloadUser)
	byJWT.password = platform.JWT(workload, time.Hour)
	sessions := map[*api]session{&byPassword: byPassword.openSession("ttl=60&prefix=ann/"), &byJWT: byJWT.openSession("ttl=60&prefix=ann/")}
	nextJWT := platform.JWT(workload, 2*time.Hour)

	// Each forged JWT waits for the member to fetch its key, and each wrong password waits in the login queue.
	platform.Override(issuer.Hang)
	platform.Rotate()
	forged := platform.JWT(workload, time.Hour)

	ctx, stop := context.WithCancel(t.Context())
	var stranger sync.WaitGroup
	defer stranger.Wait()
	defer stop()
	var sent atomic.Int64
	for i := range connections * requests {
		stranger.Go(func() {
			for ctx.Err() == nil {
				r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://127.0.0.1/v1/locks", nil)
				r.RemoteAddr = fmt.Sprint("127.0.0.1:", i%connections)
				if n := sent.Add(1); i%connections == 0 {
					r.SetBasicAuth("ann", fmt.Sprint("guess", n))
				} else {
					r.Header.Set("Authorization", fmt.Sprintf("Bearer %s.%08d", forged[:strings.LastIndex(forged, ".")], n))
				}
				web.handler.ServeHTTP(httptest.NewRecorder(), r)
			}
		})
	}
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the stranger's requests are waiting", func() bool {
		return sent.Load() >= connections*requests && underWay.Load() >= connections
	})

	web.handler.MakeLoginsDue()
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the holders have logged in again", func() bool {
		for holder, s := range sessions {
			holder.want(200, "PUT "+s.path(), "")
		}
		return !web.handler.LoginsAreDue()
	})
	byJWT.password = nextJWT
	byJWT.want(200, "PUT "+sessions[&byJWT].path(), "")
}
