// Package testbed starts the clusters on which client and its subpackages are tested. It is separate from locktest,
// which the tests inside package client cannot import.
//
// The clusters are open unless TEST_SECURED=true is set. Then they have TLS on both ports and authentication, and the
// clients under test present the certificate of a user with limited rights. A test inspects the store as root, with the
// cluster's own Client method.
//
// The names of the tests' locks have no common prefix, so the user has the prefixes "A" to "z". Like any user with a
// prefix, it is denied other locks, any range that spans all locks, all other keys, and the calls of an administrator.
package testbed

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/raftlog"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// User is the name, the password and the role of the clients under test on a secured cluster.
const User = "service"

const host = "127.0.0.1"

// Secured reports whether the tests run on secured clusters.
func Secured() bool { return os.Getenv("TEST_SECURED") == "true" }

// Start is like [clustertest.Start], but obeys TEST_SECURED.
func Start(t testing.TB, members int) *clustertest.Cluster {
	t.Helper()
	return StartConfig(t, clustertest.Config{Members: members})
}

// StartConfig is like [clustertest.StartConfig], but obeys TEST_SECURED.
func StartConfig(t testing.TB, cfg clustertest.Config) *clustertest.Cluster {
	t.Helper()
	if !Secured() {
		return clustertest.StartConfig(t, cfg)
	}

	dir := require.Must(os.MkdirTemp("", "testbed"))(t) // t.TempDir may contain a comma, which etcd refuses
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for name, content := range require.Must(certificates())(t) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	files := require.Must(certs.FindMember(dir, host))(t)

	edit := cfg.Edit
	cfg.Edit = func(i int, member *cluster.Config) {
		member.ClientTLS = mutualTLS(files.Client)
		member.PeerTLS = mutualTLS(files.Peer)
		member.AuthTokens.KeyFile = files.JWTKey
		member.Admins = []string{admin.Root}
		if edit != nil {
			edit(i, member)
		}
	}

	c := clustertest.StartConfig(t, cfg)
	AddUser(t, c)
	return c
}

// AddUser creates [User] if the cluster is secured. A test needs to call it only after erasing the cluster's data.
func AddUser(t testing.TB, c *clustertest.Cluster) {
	t.Helper()
	if !Secured() {
		return
	}

	root := c.Client(t)
	defer root.Close()
	require.Must(root.UserAdd(t.Context(), User, User))(t)
	require.Must(root.RoleAdd(t.Context(), User))(t)
	require.Must(root.UserGrantRole(t.Context(), User, User))(t)

	space := require.Must(keys.NewSpace(""))(t)
	first, last := space.Ranges("A"), space.Ranges("z")
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	for i := range first {
		require.Must(root.RoleGrantPermission(t.Context(), User, first[i].From, last[i].To, readWrite))(t)
	}

	c.WaitHealthy() // every member has now applied the grants
}

func mutualTLS(files certs.Files) cluster.TLS {
	return cluster.TLS{CertFile: files.Cert, KeyFile: files.Key, CAFile: files.CA, ClientCertAuth: true}
}

// UserTLS returns the TLS configuration of a client under test, or nil if the clusters are open.
func UserTLS(t testing.TB) *tls.Config {
	t.Helper()
	return clientTLS(t, User)
}

// RootTLS is like [UserTLS], for a client that has to do what no user with a prefix may do.
func RootTLS(t testing.TB) *tls.Config {
	t.Helper()
	return clientTLS(t, admin.Root)
}

func clientTLS(t testing.TB, user string) *tls.Config {
	t.Helper()
	if !Secured() {
		return nil
	}

	files := require.Must(certificates())(t)
	pair := require.Must(tls.X509KeyPair(files[user+".pem"], files[user+".key"]))(t)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(files["ca.pem"])
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}

// Env returns the variables from which client.ConfigFromEnv configures a client under test in another process.
func Env(c *clustertest.Cluster) []string {
	env := []string{"FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(c.Endpoints(), ",")}
	if Secured() {
		dir := filepath.Dir(c.Config(0).ClientTLS.CAFile)
		env = append(env, "FENCELOCK_TLS_DIR="+dir, "FENCELOCK_CLIENT_USER="+User)
	}
	return env
}

// RaftIndex is like [raftlog.Index] for the first member of a cluster that may be secured.
func RaftIndex(t testing.TB, c *clustertest.Cluster) uint64 {
	t.Helper()
	web := c.Endpoint(0)
	if Secured() { // with TLS, the client port serves only gRPC
		web = filepath.Join(c.Config(0).DataDir, "http.sock")
	}

	raftlog.AwaitVersion(t, web)
	return require.Must(c.Client(t).Status(t.Context(), c.Endpoint(0)))(t).RaftIndex
}

// certificates returns the files of "fencelock cert create" by name. All clusters of a process share them, because a
// client may know only the address of a proxy, or the addresses of two clusters.
var certificates = sync.OnceValues(func() (map[string][]byte, error) {
	dir, err := os.MkdirTemp("", "testbed")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	cfg := certs.Config{Dir: dir, Hosts: []string{host}, Clients: []string{admin.Root, User}, JWT: true}
	made, err := certs.Create(cfg)
	if err != nil {
		return nil, err
	}

	files := map[string][]byte{}
	for _, pair := range made {
		for _, path := range []string{pair.Cert, pair.Key} {
			files[filepath.Base(path)], err = os.ReadFile(path)
			if err != nil {
				return nil, err
			}
		}
	}
	return files, nil
})
