package cluster

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client/pemfile"
	"github.com/fencelock/fencelock/cluster/certs"
)

// peerNames returns the common names that a peer's certificate may have, or nil if the
// peers' CA signs members only, so that any name will do.
//
// The peer port knows no users: whoever completes its TLS handshake can propose Raft
// entries in root's name. So the handshake alone must keep clients out. A CA for members
// only does that, and is what package certs creates. If the peers' CA also signs clients,
// members must be marked by a common name that package certs gives to no client, and a
// member without the mark does not start. Host names are no mark: many CAs put them into
// clients' certificates, too.
//
// The peers' CA is known to sign clients if it overlaps with the clients' CA, or if this
// member's peer certificate is the one that package certs created for the client port.
func (c Config) peerNames() ([]string, error) {
	if !c.PeerTLS.enabled() {
		return nil, nil
	}
	own, err := readPair(c.PeerTLS.CertFile, c.PeerTLS.KeyFile)
	if err != nil {
		return nil, err
	}
	overlap, err := c.authoritiesOverlap()
	if err != nil {
		return nil, err
	}
	name := own.Leaf.Subject.CommonName
	if !overlap && name != certs.MemberName {
		return nil, nil
	}
	// With both names, a cluster can move from one CA to two, a member at a time.
	names := []string{certs.MemberName, certs.PeerName}
	if !slices.Contains(names, name) {
		return nil, fmt.Errorf("the peers' CA %s and the clients' CA %s are the same or sign each other, "+
			"so a client could pose as a member and make itself root; give the peers a CA of their own, as \"fencelock cert create\" does, "+
			"or give all members, and no client, the common name %q (%s has %q)",
			c.PeerTLS.CAFile, c.ClientTLS.CAFile, certs.PeerName, c.PeerTLS.CertFile, name)
	}
	return names, nil
}

// authoritiesOverlap reports whether a CA for peers and a CA for clients have the same
// key, or one descends from the other. It knows only the intermediate CAs that are in the
// member's files.
func (c Config) authoritiesOverlap() (bool, error) {
	if c.ClientTLS.CAFile == "" {
		return false, nil
	}
	known := x509.NewCertPool()
	files := map[string][]*x509.Certificate{}
	for _, path := range []string{c.PeerTLS.CAFile, c.PeerTLS.CertFile, c.ClientTLS.CAFile, c.ClientTLS.CertFile} {
		list, err := readCertificates(path)
		if err != nil {
			return false, err
		}
		files[path] = list
		for _, cert := range list {
			known.AddCert(cert)
		}
	}
	for _, peers := range files[c.PeerTLS.CAFile] {
		for _, clients := range files[c.ClientTLS.CAFile] {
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
	text, err := pemfile.Read("certificate", path)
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

// warnOpenPeerPort warns if users are enabled, and other hosts can get around them at the
// peer port.
func (m *Member) warnOpenPeerPort() {
	if m.cfg.PeerTLS.enabled() || !m.etcd.Server.AuthStore().IsAuthEnabled() {
		return
	}
	if open := beyondLoopback(m.etcd.Config().ListenPeerUrls); len(open) > 0 {
		m.log.Warn("users are enabled, but the peer port has no TLS: anyone who can reach it can become root; "+
			"let only members reach it, or use the peer certificates of \"fencelock cert create\"", zap.Strings("listen", open))
	}
}
