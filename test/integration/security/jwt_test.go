package security

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	workload     = "system:serviceaccount:billing:api"
	workloadUser = "k8s/billing/api"
)

// startWithIssuer returns a cluster without users that trusts a new issuer. edit may change each member's configuration.
func startWithIssuer(t *testing.T, members int, edit func(*cluster.Config)) (*clustertest.Cluster, *issuer.Issuer) {
	t.Helper()
	platform, err := issuer.Start(t.TempDir())
	must(t, "start the issuer", err)
	t.Cleanup(platform.Close)

	files := newCertDir(t)
	return clustertest.StartConfig(t, clustertest.Config{
		Members: members,
		Edit: func(_ int, cfg *cluster.Config) {
			cfg.AuthTokens.KeyFile = files.path("jwt.key")
			cfg.Issuers = []cluster.Issuer{{URL: platform.URL, Prefix: "k8s/", CAFile: platform.CAFile}}
			if edit != nil {
				edit(cfg)
			}
		},
	}), platform
}

func jwtFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "token")
	must(t, "write the JWT", issuer.WriteFile(path, text+"\n"))
	return path
}

// awaitRefusal waits until a JWT has expired, so that a login with it is refused.
func awaitRefusal(t *testing.T, anybody *clientv3.Client, text string) {
	t.Helper()
	require.Eventually(t, testTimeout, 50*time.Millisecond, "the JWT expires", func() bool {
		_, err := anybody.Authenticate(t.Context(), "", text)
		return err != nil && strings.Contains(err.Error(), "expired at")
	})
}

func TestLoginEndsWithItsJWT(t *testing.T) {
	t.Parallel()
	c, platform := startWithIssuer(t, 1, nil)
	anybody := c.Client(t)
	enableAuth(t, anybody, workloadUser, false)

	text := platform.JWT(workload, 4*time.Second)
	login, err := anybody.Authenticate(stepContext(t), workloadUser, text)
	must(t, "log in with the JWT as a password", err)
	if got, most := conn.TokenLifetime(login.Token), conn.TokenLifetime(text); got > most+time.Second {
		t.Fatalf("the login lasts for %v, want at most the JWT's %v", got, most)
	}

	ctx := metadata.AppendToOutgoingContext(stepContext(t), rpctypes.TokenFieldNameGRPC, login.Token)
	raw := anybody.ActiveConnection()
	grant := func() error { return errOf(pb.NewLeaseClient(raw).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})) }
	must(t, "grant a lease", grant())
	watch, err := pb.NewWatchClient(raw).Watch(ctx)
	must(t, "open a stream of watches", err)
	renewals, err := pb.NewLeaseClient(raw).LeaseKeepAlive(ctx)
	must(t, "open a stream of renewals", err)

	for name, err := range map[string]error{"watches": errOf(watch.Recv()), "renewals": errOf(renewals.Recv())} {
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "the login has ended") {
			t.Errorf("the idle stream of %s ended with %v, want the end of its login", name, err)
		}
	}

	awaitRefusal(t, anybody, text)
	if err := grant(); !errors.Is(rpctypes.Error(err), rpctypes.ErrInvalidAuthToken) {
		t.Errorf("a request after the expiry: got %v, want %v", err, rpctypes.ErrInvalidAuthToken)
	}
	if _, err := anybody.Authenticate(stepContext(t), workloadUser, text); err == nil {
		t.Error("the expired JWT is remembered as a password")
	}
}

func TestRefusedJWTs(t *testing.T) {
	core, logged := observer.New(zap.DebugLevel)
	c, platform := startWithIssuer(t, 1, func(cfg *cluster.Config) { cfg.Logger = zap.New(core) })
	anybody := c.Client(t)
	good := platform.JWT(workload, time.Hour)

	const lookalike = "eyJhbGciOiJFUzI1NiJ9.e30.c2ln"
	must(t, "add a user whose password looks like a JWT", errOf(anybody.UserAdd(stepContext(t), "k8s/odd", lookalike)))
	enableAuth(t, anybody, workloadUser, false)
	must(t, "log in with that password", errOf(anybody.Authenticate(stepContext(t), "k8s/odd", lookalike)))
	for _, name := range []string{"root", "k8s/odd", good} {
		if _, err := anybody.Authenticate(stepContext(t), name, good); err == nil {
			t.Errorf("the JWT of another user logs %s in", name)
		}
	}

	for range 200 {
		if _, err := anybody.Authenticate(stepContext(t), "", "a.b.c"); err == nil {
			t.Fatal("garbage logs in")
		}
	}

	with := func(name string, value any) string {
		claims := platform.Claims(workload, time.Hour)
		claims[name] = value
		return platform.Sign(claims)
	}
	log := func() string {
		var lines strings.Builder
		for _, entry := range logged.All() {
			fmt.Fprintln(&lines, entry.Message, entry.ContextMap())
		}
		return lines.String()
	}

	for want, text := range map[string]string{
		`want "fencelock"`:            with("aud", "vault"),
		"--jwt-issuers":               with("iss", "https://elsewhere.invalid"),
		"expired at":                  with("exp", 1),
		`there is no user "k8s/root"`: with("sub", "root"),
	} {
		_, err := client.New(client.Config{Endpoints: c.Endpoints(), JWTFile: jwtFile(t, text), RequestTimeout: testTimeout})
		if !errors.Is(err, rpctypes.ErrAuthFailed) || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want a failed login with %q", err, want)
		}
		require.Eventually(t, testTimeout, time.Millisecond, "the log says "+want, func() bool { return strings.Contains(log(), want) })
		for _, part := range strings.Split(text+"."+good, ".") {
			if strings.Contains(log()+err.Error(), part) {
				t.Errorf("the log or the error %q has a part of a JWT", err)
			}
		}
	}

	for _, path := range []string{good, jwtFile(t, "")} {
		_, err := client.New(client.Config{Endpoints: c.Endpoints(), JWTFile: path, RequestTimeout: 2 * time.Second})
		text := fmt.Sprint(err)
		if !strings.Contains(text, "JWT file") || strings.Contains(text, path) || strings.Contains(text, "majority") {
			t.Errorf("got %v, want an error that blames the file, without its path", err)
		}
	}

	if got := strings.Count(log(), "it is malformed"); got == 0 || got > 20 {
		t.Errorf("got %d lines about 200 malformed JWTs, want a few", got)
	}
}

// A workload needs the CA, but no client certificate. Even so, a cluster that has no users yet must not be open to everybody.
func TestWorkloadsNeedNoCertificate(t *testing.T) {
	f := newCertDir(t, "root")
	c, platform := startWithIssuer(t, 1, func(cfg *cluster.Config) {
		cfg.ClientTLS = f.member()
		cfg.ClientTLS.ClientCertAuth, cfg.ClientTLS.ClientCertOptional = false, true
	})

	onlyCA := client.TLSFiles{CACert: f.path("ca.pem")}
	if err := lockAndUnlock(t, newClient(t, c, client.Config{TLSFiles: onlyCA}), "orders/1"); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("a stranger before there are users: got %v, want %v", err, rpctypes.ErrUserEmpty)
	}

	root := newClient(t, c, client.Config{TLSFiles: f.client("root")})
	enableAuth(t, root.Etcd(), workloadUser, false)
	must(t, "lock as root", lockAndUnlock(t, root, "other"))

	own := newClient(t, c, client.Config{TLSFiles: onlyCA, JWTFile: jwtFile(t, platform.JWT(workload, time.Hour))})
	must(t, "lock", lockAndUnlock(t, own, "orders/1"))
	if err := lockAndUnlock(t, own, "other"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("outside its prefix: got %v, want %v", err, rpctypes.ErrPermissionDenied)
	}
}
