// Package security tests TLS, users and roles: real members with certificates and
// logins that expire, and files that are replaced while they run.
package security

import (
	"context"
	"os"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// testTimeout bounds a wait whose duration is not under test.
const testTimeout = time.Minute

const readWrite = clientv3.PermissionType(clientv3.PermReadWrite)

// stepContext returns a context that bounds one step of a test.
func stepContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

var errOf = require.ErrOf

// certDir is a set of certificates for members on loopback.
type certDir struct{ dir string }

func newCertDir(t *testing.T, clients ...string) certDir {
	t.Helper()
	f := certDir{t.TempDir()}
	f.create(t, certs.Config{Hosts: []string{"127.0.0.1"}, Clients: clients, JWT: true})
	return f
}

func (f certDir) create(t *testing.T, cfg certs.Config) {
	t.Helper()
	cfg.Dir = f.dir
	must(t, "make certificates", errOf(certs.Create(cfg)))
}

func (f certDir) path(name string) string { return f.dir + "/" + name }

func (f certDir) member() cluster.TLS {
	return cluster.TLS{CertFile: f.path("127.0.0.1.pem"), KeyFile: f.path("127.0.0.1.key"), CAFile: f.path("ca.pem"), ClientCertAuth: true}
}

func (f certDir) peer() cluster.TLS {
	return cluster.TLS{CertFile: f.path("127.0.0.1-peer.pem"), KeyFile: f.path("127.0.0.1-peer.key"), CAFile: f.path("peer-ca.pem")}
}

func (f certDir) client(name string) client.TLSFiles {
	return client.TLSFiles{CACert: f.path("ca.pem"), Cert: f.path(name + ".pem"), Key: f.path(name + ".key")}
}

func newClient(t *testing.T, c *clustertest.Cluster, cfg client.Config) *client.Client {
	t.Helper()
	cfg.Endpoints = c.Endpoints()
	own, err := client.New(cfg)
	must(t, "new client", err)
	t.Cleanup(func() { _ = own.Close() })
	return own
}

func lockAndUnlock(t *testing.T, c *client.Client, name string) error {
	t.Helper()
	return c.Do(stepContext(t), name, func(context.Context, *client.Lock) error { return nil })
}

// enableAuth creates root and a user who may use the locks under "orders/", and enables authentication.
// If password is set, each user's name is also its password. Otherwise they have no passwords.
func enableAuth(t *testing.T, admin *clientv3.Client, user string, password bool) {
	t.Helper()
	ctx := stepContext(t)
	for _, name := range []string{"root", user} {
		must(t, "add role", errOf(admin.RoleAdd(ctx, name)))
		must(t, "add user", errOf(admin.UserAddWithOptions(ctx, name, name, &clientv3.UserAddOptions{NoPassword: !password})))
		must(t, "grant role", errOf(admin.UserGrantRole(ctx, name, name)))
	}

	space, err := keys.NewSpace("")
	must(t, "namespace", err)
	for _, r := range space.Ranges("orders/") {
		must(t, "grant rights", errOf(admin.RoleGrantPermission(ctx, user, r.From, r.To, readWrite)))
	}

	must(t, "turn authentication on", errOf(admin.AuthEnable(ctx)))
}

// startWithLogins returns a cluster with the user clerk and signed logins valid for ttl. A
// zero ttl selects etcd's simple tokens.
func startWithLogins(t *testing.T, members int, ttl time.Duration) *clustertest.Cluster {
	t.Helper()
	files := newCertDir(t)
	c := clustertest.StartConfig(t, clustertest.Config{
		Members: members,
		Edit: func(_ int, cfg *cluster.Config) {
			if ttl != 0 {
				cfg.AuthTokens = cluster.AuthTokens{KeyFile: files.path("jwt.key"), PublicKeyFile: files.path("jwt.pub"), TTL: ttl}
			}
		},
	})
	enableAuth(t, c.Client(t), "clerk", true)
	return c
}

func asClerk() client.Config {
	return client.Config{Username: "clerk", Password: "clerk", RequestTimeout: testTimeout}
}

func awaitWaiter(t *testing.T, c *client.Client, name string) {
	t.Helper()
	for ctx, waiters := stepContext(t), 0; waiters == 0; {
		info, err := c.Inspect(ctx, name)
		must(t, "await a waiter", err)
		waiters = len(info.Waiters)
	}
}

func startWithTLS(t *testing.T, members int, f certDir) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{
		Members: members,
		Edit:    func(_ int, cfg *cluster.Config) { cfg.ClientTLS, cfg.PeerTLS = f.member(), f.peer() },
	})
}

// replaceFile replaces a file as certificate rotation tools do.
func replaceFile(t *testing.T, path, text string) {
	t.Helper()
	must(t, "write", os.WriteFile(path+".new", []byte(text), 0o600))
	must(t, "rename", os.Rename(path+".new", path))
}
