package cluster_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// Three members use TLS on both sides. Clients with a certificate are served, others are
// not.
func TestTLS(t *testing.T) {
	t.Parallel()
	files, dir := certificates(t)
	core, said := observer.New(zapcore.WarnLevel)
	c := clustertest.StartConfig(t, clustertest.Config{
		Edit: func(_ int, cfg *cluster.Config) {
			cfg.ClientTLS, cfg.PeerTLS, cfg.Logger = files, peerFiles(dir), zap.New(core)
		},
	})
	if ignored := said.FilterMessageSnippet("ignoring"); ignored.Len() > 0 {
		t.Errorf("the log reads like a hole: %v", ignored.All())
	}

	with := clientTLS(t, dir, true)
	etcd := newTLSEtcd(t, c, with)
	put(t, etcd, "k", "v")
	watch := etcd.Watch(t.Context(), "watched", clientv3.WithCreatedNotify())
	<-watch

	without := clientTLS(t, dir, false)
	if conn, err := tls.Dial("tcp", c.Endpoint(0), without); err == nil {
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		if _, err := conn.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "certificate") {
			t.Errorf("connection without a certificate: got %v, want it refused for that", err)
		}
		_ = conn.Close()
	}

	began := time.Now()
	c.Stop(c.Leader(t.Context()))
	if got := time.Since(began); got > closeTimeout {
		t.Errorf("close took %v, want less than %v", got, closeTimeout)
	}
	put(t, etcd, "watched", "v")
	if r := <-watch; r.Err() != nil || len(r.Events) != 1 {
		t.Errorf("watch after a member has closed: got %v, %v, want one event", r.Events, r.Err())
	}
}

// A member spends no signature on a client that has given up, although its socket is wrapped several times.
func TestAbandonedHandshakeIsNotAnswered(t *testing.T) {
	t.Parallel()
	skip.UnlessLinux(t, "relies on the order in which the kernel delivers data and the end of a connection")
	files, dir := certificates(t)
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.ClientTLS = files }})

	sent, received := net.Pipe()
	defer received.Close()
	settings := clientTLS(t, dir, true)
	settings.ServerName, settings.NextProtos = "127.0.0.1", []string{"h2"}
	go func() { _ = tls.Client(sent, settings).HandshakeContext(t.Context()) }()
	hello := make([]byte, 16<<10)
	hello = hello[:require.Must(received.Read(hello))(t)]

	// A fast member can read the hello before the end of the connection has followed it.
	require.Eventually(t, require.Timeout, time.Millisecond, "a hello gets no more than an alert", func() bool {
		conn := require.Must(net.Dial("tcp", c.Endpoint(0)))(t).(*net.TCPConn)
		defer conn.Close()
		require.Must(conn.Write(hello))(t)
		require.NoError(t, conn.CloseWrite())

		const internalError = "\x02\x02\x50" // the end of the alert's record
		answer := string(require.Must(io.ReadAll(conn))(t))
		return len(answer) == 7 && strings.HasSuffix(answer, internalError)
	})
}

func newTLSEtcd(t *testing.T, c *clustertest.Cluster, cfg *tls.Config) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), TLS: cfg, Logger: zap.NewNop()})
	if err != nil {
		t.Fatalf("new client: %v", err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	return etcd
}

// certificateUser is the user in the client's certificate.
const certificateUser = "c"

// certificates creates certificates for a member and a client. It returns the member's
// settings, and a function for the paths of all files.
func certificates(t *testing.T) (cluster.TLS, func(name string) string) {
	t.Helper()
	dir := newCertFiles(t)
	return cluster.TLS{CertFile: dir("127.0.0.1.pem"), KeyFile: dir("127.0.0.1.key"), CAFile: dir("ca.pem"), ClientCertAuth: true}, dir
}

// peerFiles returns the files for a member's peer port, given the function for their paths.
func peerFiles(dir func(string) string) cluster.TLS {
	return cluster.TLS{CertFile: dir("127.0.0.1-peer.pem"), KeyFile: dir("127.0.0.1-peer.key"), CAFile: dir("peer-ca.pem")}
}

// clientTLS returns the settings of a client with or without a certificate.
func clientTLS(t *testing.T, dir func(string) string, show bool) *tls.Config {
	t.Helper()
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM([]byte(readFile(t, dir("ca.pem"))))
	if show {
		pair, err := tls.LoadX509KeyPair(dir("c.pem"), dir("c.key"))
		if err != nil {
			t.Fatal(err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg
}
