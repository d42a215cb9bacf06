package cluster

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fencelock/fencelock/client/pemfile"
	"github.com/fencelock/fencelock/cluster/monitor"
)

// checkFiles reads all TLS files, so that a member with invalid files fails at its start
// instead of refusing every connection.
func (c Config) checkFiles() error {
	if c.ClientTLS.enabled() {
		if _, err := c.ClientTLS.serverConfig(); err != nil {
			return fmt.Errorf("client TLS: %w", err)
		}
	}
	if c.PeerTLS.enabled() {
		if err := c.PeerTLS.checkPeer(); err != nil {
			return fmt.Errorf("peer TLS: %w", err)
		}
		if err := c.checkPeerHosts(); err != nil {
			return fmt.Errorf("peer TLS: %w", err)
		}
		if _, err := c.peerNames(); err != nil {
			return fmt.Errorf("peer TLS: %w", err)
		}
	}
	return nil
}

// checkPeerHosts checks that the certificate is valid for the hosts at which the other
// members connect. They check that, too, and the file may be another member's by mistake.
// A single node has no peers.
func (c Config) checkPeerHosts() error {
	if len(c.InitialCluster) == 1 && !c.Existing {
		return nil
	}
	pair, err := readPair(c.PeerTLS.CertFile, c.PeerTLS.KeyFile)
	if err != nil {
		return err
	}
	a, err := c.addresses()
	if err != nil {
		return err
	}
	for _, u := range a.advertisePeer {
		if err := pair.Leaf.VerifyHostname(u.Hostname()); err != nil {
			return fmt.Errorf("certificate %s: its peers would refuse it: they dial this member at %s, and the certificate is not valid for that host: %w; use this member's own certificate, or create one for that host",
				c.PeerTLS.CertFile, u.Hostname(), err)
		}
	}
	return nil
}

// checkPeer also verifies the member's own certificate the way its peers will, both as a
// server and as a client.
func (t TLS) checkPeer() error {
	cfg, err := t.serverConfig()
	if err != nil {
		return err
	}
	chain := cfg.Certificates[0]
	between := x509.NewCertPool()
	for _, der := range chain.Certificate[1:] {
		if cert, err := x509.ParseCertificate(der); err == nil {
			between.AddCert(cert)
		}
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		verify := x509.VerifyOptions{Roots: cfg.ClientCAs, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{usage}}
		if _, err := chain.Leaf.Verify(verify); err != nil {
			return fmt.Errorf("certificate %s: its peers would refuse it: it is not valid for both server and client authentication under the CA %s: %w", t.CertFile, t.CAFile, err)
		}
	}
	return nil
}

// serverConfig returns a configuration with the current content of the files. If there is
// a CA, clients must have a certificate, as in etcd.
func (t TLS) serverConfig() (*tls.Config, error) {
	pair, err := readPair(t.CertFile, t.KeyFile)
	if err != nil {
		return nil, err
	}
	cfg := &tls.Config{
		MinVersion:             tls.VersionTLS12,
		Certificates:           []tls.Certificate{pair},
		NextProtos:             []string{"h2"},
		SessionTicketsDisabled: true, // a resumed session would not check the CA again
	}
	if t.CAFile == "" {
		return cfg, nil
	}
	if cfg.ClientCAs, err = pemfile.Pool(t.CAFile); err != nil {
		return nil, err
	}
	cfg.ClientAuth = tls.RequireAndVerifyClientCert
	return cfg, nil
}

// rotating reads the files again for each connection. While they do not match, because
// they are being replaced, it uses the last ones that did.
type rotating struct {
	files TLS
	log   *zap.Logger

	mu     sync.Mutex
	last   *tls.Config // never nil
	broken string      // the last error that was logged; empty: none
}

func newRotating(files TLS, log *zap.Logger) (*rotating, error) {
	cfg, err := files.serverConfig()
	if err != nil {
		return nil, err
	}
	return &rotating{files: files, log: log, last: cfg}, nil
}

func (r *rotating) config(*tls.ClientHelloInfo) (*tls.Config, error) {
	cfg, err := r.files.serverConfig()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.last, r.broken = cfg, ""
	} else if r.broken != err.Error() {
		r.broken = err.Error()
		r.log.Warn("new TLS files cannot be used; the last good ones stay in use", zap.Error(err))
	}
	return r.last, nil
}

// setClientTLS lets gRPC handle the clients' TLS instead of etcd, which reads the CA only
// once, and makes it use the current files for each connection. etcd allows this only if
// HTTP has a listener of its own, so HTTP gets a socket in the data directory, which only
// its owner can enter. In addition, gRPC does not starve watches over TLS, as Go's HTTP
// server does (etcd issue 15402).
func setClientTLS(c *embed.Config, cfg Config) error {
	c.ClientTLSInfo = tlsInfo(cfg.ClientTLS)
	if !cfg.ClientTLS.enabled() {
		return nil
	}
	files, err := newRotating(cfg.ClientTLS, cfg.Logger)
	if err != nil {
		return fmt.Errorf("client TLS: %w", err)
	}
	socket, err := socketPath(cfg.DataDir)
	if err != nil {
		return err
	}
	c.ListenClientHttpUrls = []url.URL{{Scheme: "unix", Path: socket}}
	creds := credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: files.config})
	c.GRPCAdditionalServerOptions = append(c.GRPCAdditionalServerOptions, grpc.Creds(creds))
	return nil
}

// maxSocket is the maximum length of a socket's path on macOS, in bytes. On Linux it is
// 107.
const maxSocket = 103

func socketPath(dataDir string) (string, error) {
	dir, err := filepath.Abs(dataDir)
	if err != nil {
		return "", fmt.Errorf("data directory: %w", err)
	}
	path := filepath.Join(dir, "http.sock")
	if len(path) > maxSocket {
		return "", fmt.Errorf("data directory %s: with TLS, its path can have at most %d bytes, because it contains a socket; use a shorter one", dir, maxSocket-len("/http.sock"))
	}
	return path, nil
}

// tlsInfo returns the settings in etcd's format. [Config.peerNames] says which
// certificates belong to members. etcd would also look up the names in a peer's
// certificate and compare addresses, which fails behind NAT, on hosts with several
// addresses, and for containers whose names are not published yet.
func tlsInfo(t TLS) transport.TLSInfo {
	return transport.TLSInfo{
		CertFile:            t.CertFile,
		KeyFile:             t.KeyFile,
		TrustedCAFile:       t.CAFile,
		ClientCertAuth:      t.ClientCertAuth,
		SkipClientSANVerify: true,
	}
}

// check checks that the settings of one side are consistent. It does not read the files.
func (t TLS) check(side string) error {
	switch {
	case (t.CertFile == "") != (t.KeyFile == ""):
		return fmt.Errorf("%s TLS: certificate and key must be given together", side)
	case t.ClientCertAuth && (t.CAFile == "" || !t.enabled()):
		return fmt.Errorf("%s TLS: client certificates need a certificate, a key and a CA", side)
	case t.CAFile != "" && !t.enabled():
		return fmt.Errorf("%s TLS: a CA without a certificate has no effect", side)
	case side == "peer" && t.enabled() && t.CAFile == "":
		return errors.New("peer TLS: without a CA, anyone would be accepted as a member; give the CA that signed the members' certificates")
	}
	return nil
}

func (t TLS) enabled() bool { return t.CertFile != "" }

// files returns the certificate files for the given use. fixedCA means that a new CA
// takes effect only when the member restarts.
func (t TLS) files(use string, fixedCA bool) (list []monitor.CertFile) {
	if t.enabled() {
		list = append(list, monitor.CertFile{Use: use, Path: t.CertFile, Key: t.KeyFile})
	}
	if t.CAFile != "" {
		list = append(list, monitor.CertFile{Use: use + "_ca", Path: t.CAFile, Once: fixedCA})
	}
	return list
}

// HTTPConfig returns the settings for an HTTP listener that uses the same files as the
// member's client port and reads them again for each connection. It returns nil if that
// port has no TLS.
func (t TLS) HTTPConfig(log *zap.Logger) (*tls.Config, error) {
	if !t.enabled() {
		return nil, nil
	}
	files, err := newRotating(t, log)
	if err != nil {
		return nil, err
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		cfg, err := files.config(hello)
		if err != nil {
			return nil, err
		}
		cfg = cfg.Clone()
		cfg.NextProtos = []string{"h2", "http/1.1"}
		return cfg, nil
	}}, nil
}

// LoopbackConfig returns the settings with which a process connects to the client port
// of its own member, or nil without TLS. It recognizes the member by its certificate,
// no matter which CA has signed it, and uses the same certificate for itself. Other
// members must have a certificate signed by the clients' CA.
func (t TLS) LoopbackConfig() *tls.Config {
	if !t.enabled() {
		return nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := readPair(t.CertFile, t.KeyFile)
			return &pair, err
		},
		InsecureSkipVerify: true, // VerifyConnection checks more
		VerifyConnection: func(state tls.ConnectionState) error {
			pair, err := readPair(t.CertFile, t.KeyFile)
			if err == nil && !bytes.Equal(state.PeerCertificates[0].Raw, pair.Certificate[0]) {
				err = t.signed(state)
			}
			return err
		},
	}
}

// signed verifies the certificate of another member.
func (t TLS) signed(state tls.ConnectionState) error {
	pem, err := os.ReadFile(t.CAFile)
	if err != nil {
		return fmt.Errorf("the certificate is not the member's own, and there is no CA to verify it: %w", err)
	}
	roots, between := x509.NewCertPool(), x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	for _, cert := range state.PeerCertificates[1:] {
		between.AddCert(cert)
	}
	_, err = state.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between, DNSName: state.ServerName})
	return err
}

// readPair reads a certificate and its key, and checks that they match and that the
// certificate is currently valid.
func readPair(certFile, keyFile string) (tls.Certificate, error) {
	pair, err := pemfile.Pair(certFile, keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return pair, checkTime(certFile, pair.Leaf)
}

func checkTime(path string, cert *x509.Certificate) error {
	switch now := time.Now(); {
	case now.After(cert.NotAfter):
		return fmt.Errorf("certificate %s: it expired at %v; replace it", path, cert.NotAfter)
	case now.Before(cert.NotBefore):
		return fmt.Errorf("certificate %s: it is not valid before %v; is this host's clock right?", path, cert.NotBefore)
	}
	return nil
}

// parsePrivate parses a private key in any of the common formats, and returns its public
// key.
func parsePrivate(der []byte) (crypto.PublicKey, error) {
	if key, err := x509.ParsePKCS8PrivateKey(der); err == nil {
		signer, ok := key.(crypto.Signer)
		if !ok {
			return nil, errors.New("its key cannot be used for signing")
		}
		return signer.Public(), nil
	}
	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key.Public(), nil
	}
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key.Public(), nil
	}
	return nil, errors.New("no private key in it")
}
