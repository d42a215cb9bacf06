package security

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// sign writes file.pem and file.key as a careless CA would: the certificate is valid for a member's host, both as
// a server and as a client. If file ends with "ca", the certificate is a CA's. If issuer is empty, it is self-signed.
func (f certDir) sign(t *testing.T, issuer, file, commonName string) {
	t.Helper()
	f.signUntil(t, issuer, file, commonName, time.Now().Add(time.Hour))
}

// signUntil is like sign, for a certificate that expires at the given time.
func (f certDir) signUntil(t *testing.T, issuer, file, commonName string, expiry time.Time) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, "generate key", err)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: commonName},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              expiry,
		DNSNames:              []string{"localhost"},
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IsCA:                  strings.HasSuffix(file, "ca"),
		BasicConstraintsValid: true,
	}

	parent := tls.Certificate{Leaf: template, PrivateKey: key}
	if issuer != "" {
		parent = f.pair(t, issuer)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.Leaf, &key.PublicKey, parent.PrivateKey)
	must(t, "sign", err)

	chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	if issuer != "" && !template.IsCA {
		chain = append(chain, require.File(t, f.path(issuer+".pem"))...)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, "encode key", err)
	replaceFile(t, f.path(file+".pem"), string(chain))
	replaceFile(t, f.path(file+".key"), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})))
}

func (f certDir) pair(t *testing.T, file string) tls.Certificate {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(f.path(file+".pem"), f.path(file+".key"))
	must(t, "load "+file, err)
	return pair
}

// portTLS returns the TLS settings for one of a member's ports.
func (f certDir) portTLS(file, ca string) cluster.TLS {
	return cluster.TLS{CertFile: f.path(file + ".pem"), KeyFile: f.path(file + ".key"), CAFile: f.path(ca + ".pem")}
}

// answers reports whether a request with this certificate gets any HTTP response. The
// certificate is sent even if the server asks for a certificate from another CA.
func answers(t *testing.T, url string, pair tls.Certificate) bool {
	t.Helper()
	show := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	config := &tls.Config{InsecureSkipVerify: true, GetClientCertificate: show}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: config}

	resp, err := (&http.Client{Transport: transport, Timeout: testTimeout}).Get(url)
	if err != nil {
		return false
	}
	must(t, "close", resp.Body.Close())
	return true
}

// Only members get an answer at the peer port, both while the cluster forms and when it runs.
func TestPeerPortRefusesClients(t *testing.T) {
	f := newCertDir(t, "root", "localhost")
	f.sign(t, "ca", "like-host", "127.0.0.1")
	f.sign(t, "ca", "like-peer", certs.PeerName)

	check := func(cfg cluster.Config, paths ...string) {
		t.Helper()
		for _, path := range paths {
			url := "https://" + cfg.ListenPeer[0] + path
			require.Eventually(t, testTimeout, 10*time.Millisecond, "a member gets an answer from "+path, func() bool {
				return answers(t, url, f.pair(t, "127.0.0.1-peer"))
			})
			for _, file := range []string{"root", "localhost", "like-host", "like-peer", "127.0.0.1"} {
				if answers(t, url, f.pair(t, file)) {
					t.Errorf("%s answers %s.pem, want it refused", path, file)
				}
			}
			if answers(t, url, tls.Certificate{}) {
				t.Errorf("%s answers without a certificate, want it refused", path)
			}
		}
	}

	edit := func(_ int, cfg *cluster.Config) { cfg.ClientTLS, cfg.PeerTLS = f.member(), f.peer() }
	running := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: edit})
	check(running.Config(0), "/raft", "/raft/snapshot", "/leases", "/members")

	waiting := clustertest.Configs(t, clustertest.Config{Edit: edit})[0] // for two members that never start
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- errOf(cluster.Start(ctx, waiting)) }()
	defer func() {
		cancel()
		<-ended
	}()
	check(waiting, "/fencelock/bootstrap")
}

// A member does not start if it could not tell its peers from clients.
func TestPeersMustDifferFromClients(t *testing.T) {
	f := certDir{t.TempDir()}
	f.sign(t, "", "top-ca", "top")
	f.sign(t, "top-ca", "left-ca", "left")
	f.sign(t, "top-ca", "right-ca", "right")
	f.sign(t, "", "other-ca", "other")
	for _, ca := range []string{"top", "left", "right", "other"} {
		f.sign(t, ca+"-ca", ca, "a.example")
	}
	replaceFile(t, f.path("bundle.pem"), require.File(t, f.path("other-ca.pem"))+require.File(t, f.path("top-ca.pem")))
	created := newCertDir(t)

	const cure = "give the peers a CA of their own"
	for name, test := range map[string]struct {
		client, peer cluster.TLS
		want         string // "": it starts
	}{
		"one CA":                   {f.portTLS("top", "top-ca"), f.portTLS("top", "top-ca"), cure},
		"the client port's files":  {cluster.TLS{}, created.member(), cure},
		"in a bundle":              {f.portTLS("top", "top-ca"), f.portTLS("other", "bundle"), cure},
		"clients' CA below peers'": {f.portTLS("left", "left-ca"), f.portTLS("top", "top-ca"), cure},
		"peers' CA below clients'": {f.portTLS("top", "top-ca"), f.portTLS("left", "left-ca"), cure},
		"no CA for peers":          {cluster.TLS{}, cluster.TLS{CertFile: f.path("top.pem"), KeyFile: f.path("top.key")}, "without a CA"},
		"unrelated CAs":            {f.portTLS("top", "top-ca"), f.portTLS("other", "other-ca"), ""},
		"sibling CAs":              {f.portTLS("left", "left-ca"), f.portTLS("right", "right-ca"), ""},
	} {
		cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
		cfg.ClientTLS, cfg.PeerTLS = test.client, test.peer
		m, err := cluster.Start(t.Context(), cfg)
		if err == nil {
			must(t, "stop", hooks.Of(m).Kill())
		}
		if (err == nil) != (test.want == "") || (err != nil && !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

// A peer's certificate is refused at the client port. The certificate that a member itself
// presents at that port grants no user's rights.
func TestMemberIsNoUser(t *testing.T) {
	f := newCertDir(t, "root")
	c := startWithTLS(t, 1, f)

	asPeer := newClient(t, c, client.Config{TLSFiles: f.client("127.0.0.1-peer"), RequestTimeout: time.Second})
	if _, err := asPeer.Lock(stepContext(t), "a"); err == nil {
		t.Error("a peer's certificate takes a lock")
	}

	enableAuth(t, newClient(t, c, client.Config{TLSFiles: f.client("root")}).Etcd(), "127.0.0.1", false)
	if err := lockAndUnlock(t, newClient(t, c, client.Config{TLSFiles: f.client("127.0.0.1")}), "orders/1"); err == nil {
		t.Error("a member's certificate has the rights of a user named like its host")
	}
}

func TestWarnsOfUsersWithoutPeerTLS(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ListenPeer = []string{strings.Replace(cfg.ListenPeer[0], "127.0.0.1", "0.0.0.0", 1)}
		cfg.Insecure = true
		cfg.Logger = zap.New(core)
	}})
	enableAuth(t, c.Client(t), "clerk", false)

	c.Stop(0)
	c.Restart(0)

	if got := logs.FilterMessageSnippet("can become root").Len(); got != 1 {
		t.Errorf("got %d warnings, want one: at the start with users", got)
	}
}
