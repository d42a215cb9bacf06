//go:build long

package security

import (
	"crypto/tls"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A certificate's common name is its user, who needs no password and gets only its own
// locks.
func TestCommonNameIsTheUser(t *testing.T) {
	f := newCertDir(t, "root", "clerk", "stranger")
	c := startWithTLS(t, 1, f)
	enableAuth(t, newClient(t, c, client.Config{TLSFiles: f.client("root")}).Etcd(), "clerk", false)

	own := newClient(t, c, client.Config{TLSFiles: f.client("clerk")})
	must(t, "lock", lockAndUnlock(t, own, "orders/1"))
	if _, err := own.Lock(stepContext(t), "orders2/1"); err == nil {
		t.Error("clerk locks orders2/1")
	}

	if _, err := newClient(t, c, client.Config{TLSFiles: f.client("stranger")}).Lock(stepContext(t), "orders/1"); err == nil {
		t.Error("a stranger locks orders/1")
	}

	none := newClient(t, c, client.Config{TLSFiles: client.TLSFiles{CACert: f.path("ca.pem")}, RequestTimeout: time.Second})
	if _, err := none.Lock(stepContext(t), "orders/1"); err == nil {
		t.Error("a client without a certificate locks orders/1")
	}

	old := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11}
	if _, err := tls.Dial("tcp", c.Endpoint(0), old); err == nil || !strings.Contains(err.Error(), "protocol version") {
		t.Errorf("TLS 1.1: got %v, want it refused", err)
	}
}

// All client-facing certificates, including the CA, are replaced while connections come
// and go and one stays open. No client fails, and afterwards the old files are rejected.
func TestRotation(t *testing.T) {
	f, next := newCertDir(t, "clerk"), newCertDir(t, "clerk")
	c := clustertest.StartConfig(t, clustertest.Config{
		Members: 1,
		Edit:    func(_ int, cfg *cluster.Config) { cfg.ClientTLS = f.member() },
	})
	old := certDir{t.TempDir()}
	must(t, "copy", os.CopyFS(old.dir, os.DirFS(f.dir)))

	stays := newClient(t, c, client.Config{TLSFiles: f.client("clerk")})
	held, err := stays.Lock(stepContext(t), "stays")
	must(t, "lock", err)

	comeAndGo := func(what string, files client.TLSFiles) {
		t.Helper()
		for range 3 {
			own, err := client.New(client.Config{Endpoints: c.Endpoints(), TLSFiles: files})
			must(t, what, err)
			must(t, what, lockAndUnlock(t, own, "comes"))
			must(t, what, own.Close())
		}
	}
	comeAndGo("before", f.client("clerk"))

	both := require.File(t, f.path("ca.pem")) + require.File(t, next.path("ca.pem"))
	replaceFile(t, f.path("ca.pem"), both)
	comeAndGo("both CAs", f.client("clerk"))

	for _, name := range []string{"clerk.key", "clerk.pem"} {
		replaceFile(t, f.path(name), require.File(t, next.path(name)))
	}
	comeAndGo("a client's new certificate", f.client("clerk"))

	// The new key does not match the old certificate, so the member keeps using its last good pair.
	replaceFile(t, f.path("127.0.0.1.key"), require.File(t, next.path("127.0.0.1.key")))
	comeAndGo("a half of the new pair", f.client("clerk"))
	replaceFile(t, f.path("127.0.0.1.pem"), require.File(t, next.path("127.0.0.1.pem")))
	comeAndGo("a member's new certificate", f.client("clerk"))

	replaceFile(t, f.path("ca.pem"), require.File(t, next.path("ca.pem")))
	comeAndGo("the new CA alone", f.client("clerk"))
	comeAndGo("files of the new CA", next.client("clerk"))

	must(t, "the lock that stayed", held.Err())
	must(t, "unlock", held.Unlock(stepContext(t)))

	oldCert := client.TLSFiles{CACert: next.path("ca.pem"), Cert: old.path("clerk.pem"), Key: old.path("clerk.key")}
	stale := newClient(t, c, client.Config{TLSFiles: oldCert, RequestTimeout: time.Second})
	if _, err := stale.Lock(t.Context(), "stale"); err == nil || !strings.Contains(err.Error(), "tls: ") {
		t.Errorf("with the old CA's certificate: got %v, want a refusal by the member", err)
	}

	oldCA := client.TLSFiles{CACert: old.path("ca.pem"), Cert: next.path("clerk.pem"), Key: next.path("clerk.key")}
	stale = newClient(t, c, client.Config{TLSFiles: oldCA, RequestTimeout: time.Second})
	if _, err := stale.Lock(t.Context(), "stale"); err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Errorf("trusting only the old CA: got %v, want to refuse the member", err)
	}
}

// Peer certificates are renewed under the same CA in a running cluster. A member that
// restarts with its new certificate can still talk to the others.
func TestPeerRotation(t *testing.T) {
	f := newCertDir(t, "clerk")
	c := startWithTLS(t, 3, f)
	own := newClient(t, c, client.Config{TLSFiles: f.client("clerk")})

	before := require.File(t, f.peer().CertFile)
	f.create(t, certs.Config{Hosts: []string{"127.0.0.1"}, Renew: true})
	if require.File(t, f.peer().CertFile) == before {
		t.Fatal("the certificate was not renewed")
	}

	for i := range 3 {
		c.Stop(i)
		c.Restart(i)
		must(t, "lock", lockAndUnlock(t, own, "a"))
	}
}
