//go:build system

package main

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// The CA of a plain "openssl req -x509" names no key usage, which a strict verifier demands.
func TestCAFromOpenSSL(t *testing.T) {
	t.Parallel()
	need(t, "openssl")
	dir := t.TempDir()
	openssl := exec.CommandContext(t.Context(), "sh", "-ec", `
		for ca in ca other; do openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=CA -keyout $ca.key -out $ca.pem; done
		openssl req -newkey rsa:2048 -nodes -subj /CN=member -keyout member.key -out member.csr
		echo subjectAltName=IP:127.0.0.1 >names
		openssl x509 -req -in member.csr -CA ca.pem -CAkey ca.key -set_serial 2 -extfile names -out member.pem`)
	openssl.Dir = dir
	if out, err := openssl.CombinedOutput(); err != nil {
		t.Fatalf("openssl: %v\n%s", err, out)
	}

	address := func() string { return fmt.Sprint("127.0.0.1:", require.Must(port.Free())(t)) }
	grpc := address()
	member := require.Must(servers.RunMember(sharedRig(t).binary, "--listen-client", grpc, "--listen-peer", address(),
		"--client-cert", filepath.Join(dir, "member.pem"), "--client-key", filepath.Join(dir, "member.key")))(t)
	t.Cleanup(member.Remove)

	var distrusting []*worker // they keep trying for some seconds, so all run at once
	for _, l := range languages {
		endpoints := []string{"https://" + member.Addr()}
		if l.grpc {
			endpoints = []string{grpc}
		}
		t.Run(l.name, func(t *testing.T) {
			startWorker(t, l, patient, endpoints, "FENCELOCK_CLIENT_CACERT="+filepath.Join(dir, "ca.pem")).do(ok, "lock", l.name, "50")
		})

		w := startWorker(t, l, impatient, endpoints, "FENCELOCK_CLIENT_CACERT="+filepath.Join(dir, "other.pem"))
		w.send("lock", "other/"+l.name, "1")
		distrusting = append(distrusting, w)
	}
	for _, w := range distrusting {
		w.expect(failed, unavailable)
	}
}

// A client picks up renewed certificate files. The worker starts with files from another CA, which stand in for expired ones.
func renewedCertificate(s *scenario) {
	c, err := s.rig.startCluster(clusterConfig{ClientCerts: true})
	require.NoError(s, err)
	s.Cleanup(c.close)

	dir := s.TempDir()
	_, err = certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"ann"}})
	require.NoError(s, err)
	file := func(like string) string { return filepath.Join(dir, filepath.Base(like)) }

	endpoints := c.HTTP
	if s.language.grpc {
		endpoints = c.Endpoints
	}
	w := startWorker(s.T, s.language, patient, endpoints,
		"FENCELOCK_CLIENT_CACERT="+file(c.CA), "FENCELOCK_CLIENT_CERT="+file(c.Cert), "FENCELOCK_CLIENT_KEY="+file(c.Key))
	w.send("lock", s.lock, "1")
	w.expect(failed, unavailable)

	for _, renewed := range []string{c.CA, c.Cert, c.Key} {
		content, err := os.ReadFile(renewed)
		require.NoError(s, err)
		require.NoError(s, os.WriteFile(file(renewed), content, 0o600))
	}
	w.retry("lock", s.lock, "60")
	w.do(ok, "unlock")
}

// Two workers connect with a certificate that is about to expire. The worker whose file is renewed in time keeps its lock.
// The other gets an error that says how to renew.
func expiringCertificate(s *scenario) {
	c, err := s.rig.startCluster(clusterConfig{ClientCerts: true})
	require.NoError(s, err)
	s.Cleanup(c.close)
	endpoints := c.HTTP
	if s.language.grpc {
		endpoints = c.Endpoints
	}

	// A JVM can take longer to start than the certificate lasts. So the workers start with an expired certificate, and get
	// the short-lived one once they are running.
	startExpired := func(cfg settings) (w *worker, cert string) {
		cert = filepath.Join(s.TempDir(), "ann.pem")
		require.NoError(s, os.WriteFile(cert, shortLivedCert(s, c, -time.Minute), 0o600))
		w = startWorker(s.T, s.language, cfg, endpoints,
			"FENCELOCK_CLIENT_CACERT="+c.CA, "FENCELOCK_CLIENT_CERT="+cert, "FENCELOCK_CLIENT_KEY="+c.Key)
		w.send("lock", s.lock, "1")
		return w, cert
	}

	careful, renewed := startExpired(patient)
	forgetful, stale := startExpired(impatient)
	careful.expect(failed, unavailable, uncertain)
	forgetful.expect(failed, unavailable, uncertain)

	brief := shortLivedCert(s, c, 20*time.Second)
	require.NoError(s, os.WriteFile(renewed, brief, 0o600))
	require.NoError(s, os.WriteFile(stale, brief, 0o600))
	careful.retry("lock", s.lock, "60")
	forgetful.retry("lock", s.lock+"-other", "60")
	require.NoError(s, os.WriteFile(renewed, []byte(require.File(s, c.Cert)), 0o600))

	// Wait for the expiry, which ends a stream of events.
	tlsConfig, err := transport.TLSInfo{CertFile: stale, KeyFile: c.Key, TrustedCAFile: c.CA}.ClientConfig()
	require.NoError(s, err)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig}, Timeout: testTimeout}
	events, err := web.Get(c.HTTP[0] + "/v1/events")
	require.NoError(s, err)
	defer events.Body.Close()
	if _, err := io.Copy(io.Discard, events.Body); err != io.ErrUnexpectedEOF {
		s.Fatalf("events: got %s, %v, want the connection closed", events.Status, err)
	}

	careful.do(ok, "unlock")
	s.await("the error says to renew the certificate", func() bool { // a reset can overtake the member's TLS alert
		forgetful.send("lock", s.lock, "2")
		_, text := forgetful.expect(unavailable, failed, uncertain)
		return strings.Contains(text, "--renew")
	})
}

// shortLivedCert returns a copy of ann's certificate that expires soon, in PEM.
func shortLivedCert(s *scenario, c *cluster, left time.Duration) []byte {
	ca, err := certs.LoadKeyPair(c.CA, filepath.Join(filepath.Dir(c.CA), "ca.key"))
	require.NoError(s, err)
	ann, err := certs.LoadKeyPair(c.Cert, c.Key)
	require.NoError(s, err)

	ann.Leaf.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, ann.Leaf, ca.Leaf, ann.Leaf.PublicKey, ca.PrivateKey)
	require.NoError(s, err)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
