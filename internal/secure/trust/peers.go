package trust

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/url"

	"github.com/fencelock/fencelock/internal/secure/certs"
)

// VerifyAsPeer verifies the member's own certificate the way its peers will: as a server and as a
// client, and for the addresses at which they dial it. The file may be another member's by mistake.
func (t Files) VerifyAsPeer(dialed []url.URL) error {
	if !t.Enabled() {
		return nil
	}

	cfg, err := t.serverConfig()
	if err != nil {
		return err
	}
	return t.verifyAsPeer(cfg.Certificates[0], cfg.ClientCAs, dialed)
}

func (t Files) verifyAsPeer(chain tls.Certificate, roots *x509.CertPool, dialed []url.URL) error {
	intermediates := x509.NewCertPool()
	for _, der := range chain.Certificate[1:] {
		if cert, err := x509.ParseCertificate(der); err == nil {
			intermediates.AddCert(cert)
		}
	}

	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		verify := x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{usage}}
		if _, err := chain.Leaf.Verify(verify); err != nil {
			return fmt.Errorf("certificate %s: its peers would refuse it: "+
				"it is not valid for both server and client authentication under the CA %s: %w", t.CertFile, t.CAFile, err)
		}
	}

	for _, u := range dialed {
		if err := chain.Leaf.VerifyHostname(u.Hostname()); err != nil {
			return fmt.Errorf("certificate %s: its peers would refuse it: they dial this member at %s, "+
				"and the certificate is not valid for that host: %w; use this member's own certificate, or create one for that host "+
				"(a new member can instead pass the certificate's host in --advertise-peer)",
				t.CertFile, u.Hostname(), err)
		}
	}
	return nil
}

// CheckPeerCA returns an error if the peers' CA is known to sign client certificates too.
//
// The peer port has no authentication beyond TLS: anyone who completes the handshake can propose
// Raft entries as root. So the handshake alone must keep clients out, which requires a CA for
// members only, such as the one that package certs creates.
//
// The peers' CA is known to sign clients if it overlaps with the clients' CA, or if this
// member's peer certificate is the one that package certs created for the client port.
func CheckPeerCA(peer, client Files) error {
	if !peer.Enabled() {
		return nil
	}

	own, err := readPair(peer.CertFile, peer.KeyFile)
	if err != nil {
		return err
	}
	if err := checkOverlap(peer, client); err != nil {
		return err
	}
	if own.Leaf.Subject.CommonName == certs.MemberName {
		return fmt.Errorf("certificate %s is for the client port, and its CA signs clients, %s", peer.CertFile, sharedCADanger)
	}
	return nil
}

const sharedCADanger = `so a client could pose as a member and make itself root; ` +
	`give the peers a CA of their own, as "fencelock cert create" does`

// checkOverlap returns an error unless the CAs of the two ports are known to be separate.
func checkOverlap(peer, client Files) error {
	overlap, err := authoritiesOverlap(peer, client)
	if overlap {
		return fmt.Errorf("the peers' CA %s and the clients' CA %s are the same or sign each other, %s",
			peer.CAFile, client.CAFile, sharedCADanger)
	}
	return err
}

// authoritiesOverlap reports whether a CA for peers and a CA for clients have the same
// key, or one descends from the other. It knows only the intermediate CAs that are in the
// member's files.
func authoritiesOverlap(peer, client Files) (bool, error) {
	if peer.CAFile == "" || client.CAFile == "" {
		return false, nil
	}

	known := x509.NewCertPool()
	files := map[string][]*x509.Certificate{}
	for _, path := range []string{peer.CAFile, peer.CertFile, client.CAFile, client.CertFile} {
		list, err := readCertificates(path)
		if err != nil {
			return false, err
		}
		files[path] = list
		for _, cert := range list {
			known.AddCert(cert)
		}
	}

	for _, peers := range files[peer.CAFile] {
		for _, clients := range files[client.CAFile] {
			sameKey := bytes.Equal(peers.RawSubjectPublicKeyInfo, clients.RawSubjectPublicKeyInfo)
			if sameKey || descends(clients, peers, known) || descends(peers, clients, known) {
				return true, nil
			}
		}
	}
	return false, nil
}

// descends reports whether root has signed cert, directly or through intermediates.
func descends(cert, root *x509.Certificate, intermediates *x509.CertPool) bool {
	roots := x509.NewCertPool()
	roots.AddCert(root)
	anyUsage := []x509.ExtKeyUsage{x509.ExtKeyUsageAny}
	_, err := cert.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: anyUsage})
	return err == nil
}

// readCertificates returns the certificates in a PEM file. Like [x509.CertPool], it skips
// other blocks.
func readCertificates(path string) ([]*x509.Certificate, error) {
	text, err := certs.ReadPEM("certificate", path)
	if err != nil {
		return nil, err
	}

	var list []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			list = append(list, cert)
		}
	}
	return list, nil
}
