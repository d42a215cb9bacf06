package clustertest

import (
	"crypto/tls"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/secure/certs"
)

// Endpoints returns the client address, host:port, of every member, including stopped
// ones.
func (c *Cluster) Endpoints() []string {
	endpoints := make([]string, len(c.configs))
	for i := range c.configs {
		endpoints[i] = c.Endpoint(i)
	}
	return endpoints
}

// Endpoint returns the client address of member i.
func (c *Cluster) Endpoint(i int) string { return c.configs[i].ListenClient[0] }

// Config returns the configuration of member i.
func (c *Cluster) Config(i int) cluster.Config { return c.configs[i] }

// Client returns a new client for all members. It is closed when the test ends. If the members use TLS, the client
// presents root's certificate, which must be beside their CA file, where "fencelock cert create" puts it.
func (c *Cluster) Client(t testing.TB) *clientv3.Client {
	t.Helper()
	return c.newEtcd(t, c.Endpoints())
}

// MemberClient returns a new client that uses only member i.
func (c *Cluster) MemberClient(t testing.TB, i int) *clientv3.Client {
	t.Helper()
	return c.newEtcd(t, []string{c.Endpoint(i)})
}

func (c *Cluster) newEtcd(t testing.TB, endpoints []string) *clientv3.Client {
	t.Helper()
	cli, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		TLS:         c.rootTLS(t),
		DialTimeout: 5 * time.Second,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatalf("new client: %v", err)
	}
	t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// rootTLS returns the TLS configuration of the user root, or nil if the members have no CA for clients.
func (c *Cluster) rootTLS(t testing.TB) *tls.Config {
	t.Helper()
	ca := c.configs[0].ClientTLS.CAFile
	if ca == "" {
		return nil
	}

	roots, err := certs.LoadPool(ca)
	if err != nil {
		t.Fatalf("new client: %v", err)
	}
	dir := filepath.Dir(ca)
	pair, err := certs.LoadKeyPair(filepath.Join(dir, "root.pem"), filepath.Join(dir, "root.key"))
	if err != nil {
		t.Fatalf("new client: %v", err)
	}
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}
