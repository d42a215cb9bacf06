package config

import (
	"cmp"
	"fmt"
	"path/filepath"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/certs"
)

// withTLSDir returns c with the files of TLSDir in place of those that are not set. A User without a
// password only chooses the certificate, and is cleared.
func (c Client) withTLSDir() (Client, error) {
	if c.TLSDir == "" {
		return c, nil
	}
	c.CACert = cmp.Or(c.CACert, filepath.Join(c.TLSDir, "ca.pem"))
	if c.Cert != "" || c.Key != "" {
		return c, nil
	}
	files, name, err := certs.FindClient(c.TLSDir, c.User)
	if err != nil {
		return c, fmt.Errorf("--tls-dir: %w", err)
	}
	c.Cert, c.Key = files.Cert, files.Key
	if c.User == name && c.Password == "" {
		c.User = ""
	}
	return c, nil
}

// withTLSDir completes cfg, which has its addresses, with the files of TLSDir. A port that has a
// certificate of its own keeps all its settings.
func (s Server) withTLSDir(cfg cluster.Config) (cluster.Config, error) {
	if s.TLSDir == "" {
		return cfg, nil
	}
	files, err := certs.FindMember(s.TLSDir, peerHost(cfg))
	if err != nil {
		return cfg, fmt.Errorf("--tls-dir: %w", err)
	}
	cfg.ClientTLS = s.ClientTLS.or(files.Client).member()
	cfg.PeerTLS = s.PeerTLS.or(files.Peer).member()
	s.Tokens.Key = cmp.Or(s.Tokens.Key, files.JWTKey)
	cfg.Tokens = s.Tokens.member()
	return cfg, nil
}

// or returns t if it has a certificate, and otherwise the settings for files.
func (t ServerTLS) or(files certs.Files) ServerTLS {
	if t.Cert != "" || t.Key != "" {
		return t
	}
	return ServerTLS{Cert: files.Cert, Key: files.Key, CACert: cmp.Or(t.CACert, files.CA), CertAuth: !t.certAuthOff}
}

// peerHost returns the host at which the other members reach a member.
func peerHost(cfg cluster.Config) string {
	for _, addresses := range [][]string{cfg.AdvertisePeer, cfg.InitialCluster[cfg.Name], cfg.ListenPeer} {
		for _, address := range addresses {
			if u, err := ParseAddress(address); err == nil {
				return u.Hostname()
			}
		}
	}
	return loopback
}
