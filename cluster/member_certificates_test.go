//go:build long

package cluster_test

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A member that is given bad files logs why, presents its last good certificate to its peers, and reports when that one expires.
func TestBadPeerCertificateIsNotServed(t *testing.T) {
	t.Parallel()
	top := t.TempDir()
	path := func(name string) string { return filepath.Join(top, name) }
	install := func(files map[string]string) {
		for to, from := range files {
			require.NoError(t, os.WriteFile(path(to), []byte(readFile(t, path(from))), 0o600))
		}
	}

	const host = "192.0.2.1" // advertised, but never dialed
	const own = host + "-peer"
	require.Must(certs.Create(certs.Config{Dir: path("ours"), Hosts: []string{host, "b"}}))(t)
	require.Must(certs.Create(certs.Config{Dir: path("other"), Hosts: []string{host}}))(t)
	good := map[string]string{"cert": "ours/" + own + ".pem", "key": "ours/" + own + ".key", "ca": "ours/peer-ca.pem"}
	install(good)

	core, log := observer.New(zap.DebugLevel)
	c := startMonitored(t, 1, func(cfg *cluster.Config) {
		cfg.InitialCluster[cfg.Name] = []string{host + ":2380"}
		cfg.PeerTLS = cluster.TLS{CertFile: path("cert"), KeyFile: path("key"), CAFile: path("ca")}
		cfg.Logger = zap.New(core)
	})
	address := c.Config(0).ListenPeer[0]
	peer := transport.TLSInfo{CertFile: path("ours/b-peer.pem"), KeyFile: path("ours/b-peer.key"), TrustedCAFile: path(good["ca"])}

	wantGood := func(when string) {
		t.Helper()
		want := require.Must(certs.LoadKeyPair(path(good["cert"]), path(good["key"])))(t).Leaf
		conn := require.Must(tls.Dial("tcp", address, require.Must(peer.ClientConfig())(t)))(t)
		defer conn.Close()
		if got := conn.ConnectionState().PeerCertificates[0]; !got.Equal(want) {
			t.Fatalf("%s: got the certificate %x, want %x", when, got.SerialNumber, want.SerialNumber)
		}

		name := fmt.Sprintf(`fencelock_certificate_expiry_timestamp_seconds{file=%q,use="peer"}`, path("cert"))
		if got := int64(metric(t, c.Members[0], name)); got != want.NotAfter.Unix() {
			t.Errorf("%s: got the expiry %d, want %d", when, got, want.NotAfter.Unix())
		}
	}
	awaitLog := func(text string) {
		t.Helper()
		matches := func(e observer.LoggedEntry) bool {
			return strings.Contains(fmt.Sprint(e.Message, e.ContextMap()), text)
		}
		eventually(t, "the member logs: "+text, func() bool { return log.Filter(matches).Len() > 0 })
	}

	for reason, files := range map[string]map[string]string{
		"does not match":           {"key": "ours/b-peer.key"},
		"not valid for that host":  {"cert": "ours/b-peer.pem", "key": "ours/b-peer.key"},
		"unknown authority":        {"cert": "other/" + own + ".pem", "key": "other/" + own + ".key"},
		"when this member started": {"cert": "other/" + own + ".pem", "key": "other/" + own + ".key", "ca": "other/peer-ca.pem"},
	} {
		install(files)
		wantGood(reason)
		awaitLog(reason)

		require.Must(certs.Create(certs.Config{Dir: path("ours"), Hosts: []string{host}, Days: 100, Renew: true}))(t)
		install(good)
		wantGood("after a renewal")
	}

	// The other side of a bad certificate is logged too.
	stranger := require.Must(tls.Dial("tcp", address, &tls.Config{InsecureSkipVerify: true}))(t)
	defer stranger.Close()
	awaitLog("didn't provide a certificate")
}
