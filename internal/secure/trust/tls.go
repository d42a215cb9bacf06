// Package trust reads a member's certificates and keys, and uses them to decide which clients and peers to accept.
package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/internal/secure/certs"
)

// Files names the PEM files of one port; see cluster.TLS.
type Files struct {
	CertFile, KeyFile  string
	CAFile             string
	ClientCertAuth     bool
	ClientCertOptional bool
}

// Load reads the files once, so that a member with invalid files fails at startup instead of
// refusing every connection.
func (t Files) Load() error {
	if !t.Enabled() {
		return nil
	}
	_, err := t.serverConfig()
	return err
}

// serverConfig returns a configuration with the current contents of the files. Unlike in etcd,
// setting a CA does not by itself require clients to present a certificate.
func (t Files) serverConfig() (*tls.Config, error) {
	pair, err := readPair(t.CertFile, t.KeyFile)
	if err != nil {
		return nil, err
	}

	cfg := &tls.Config{
		MinVersion:             tls.VersionTLS12,
		Certificates:           []tls.Certificate{pair},
		SessionTicketsDisabled: true, // a resumed session would not check the CA again
	}
	if t.CAFile == "" {
		return cfg, nil
	}

	if cfg.ClientCAs, err = certs.LoadPool(t.CAFile); err != nil {
		return nil, err
	}
	if t.ClientCertAuth {
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
	} else if t.ClientCertOptional {
		cfg.ClientAuth = tls.VerifyClientCertIfGiven
	}
	return cfg, nil
}

// Info returns the settings in etcd's format. Every certificate of the peers' CA belongs
// to a member; see [CheckPeerCA]. etcd would also look up the names in a peer's
// certificate and compare addresses, which fails behind NAT, on hosts with several
// addresses, and for containers whose names are not published yet.
func (t Files) Info() transport.TLSInfo {
	return transport.TLSInfo{
		CertFile:            t.CertFile,
		KeyFile:             t.KeyFile,
		TrustedCAFile:       t.CAFile,
		ClientCertAuth:      t.ClientCertAuth,
		SkipClientSANVerify: true,
	}
}

// Check checks that the settings of one side are consistent. It does not read the files.
func (t Files) Check(side string) error {
	switch {
	case (t.CertFile == "") != (t.KeyFile == ""):
		return fmt.Errorf("%s TLS: certificate and key must be given together (--%[1]s-cert, --%[1]s-key)", side)
	case t.ClientCertAuth && (t.CAFile == "" || !t.Enabled()):
		return fmt.Errorf("%s TLS: client certificates need a certificate, a key and a CA (--%[1]s-cacert)", side)
	case t.CAFile != "" && !t.Enabled():
		return fmt.Errorf("%s TLS: a CA without a certificate (--%[1]s-cert) has no effect", side)
	case side == "peer" && t.Enabled() && t.CAFile == "":
		return errors.New("peer TLS: without a CA, anyone would be accepted as a member; " +
			"give the CA that signed the members' certificates (--peer-cacert)")
	}
	return nil
}

// Enabled reports whether the port has TLS.
func (t Files) Enabled() bool { return t.CertFile != "" }

// verifyOther verifies the certificate of another member.
func (t Files) verifyOther(state tls.ConnectionState) error {
	roots, err := certs.LoadPool(t.CAFile)
	if err != nil {
		return fmt.Errorf("the certificate is not the member's own, and there is no CA to verify it: %w", err)
	}

	intermediates := x509.NewCertPool()
	for _, cert := range state.PeerCertificates[1:] {
		intermediates.AddCert(cert)
	}
	_, err = state.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, DNSName: state.ServerName})
	return err
}

// readPair reads a certificate and its key, and checks that they match and that the
// certificate is currently valid.
func readPair(certFile, keyFile string) (tls.Certificate, error) {
	pair, err := certs.LoadKeyPair(certFile, keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return pair, checkTime(certFile, pair.Leaf)
}

// ErrNotYetValid means that this host's clock is behind the start of a certificate's validity.
var ErrNotYetValid = errors.New("is this host's clock right?")

func checkTime(path string, cert *x509.Certificate) error {
	switch now := time.Now(); {
	case now.After(cert.NotAfter):
		return fmt.Errorf("certificate %s: it expired at %v; replace it", path, cert.NotAfter)
	case now.Before(cert.NotBefore):
		return fmt.Errorf("certificate %s: it is not valid before %v; %w", path, cert.NotBefore, ErrNotYetValid)
	}
	return nil
}
