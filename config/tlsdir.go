package config

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/secure/trust"
)

// withTLSDir fills in c's unset files from TLSDir, and clears a user that only names the certificate's.
func (c Client) withTLSDir() (Client, error) {
	given := certs.Login{Files: certs.Files{CA: c.CACert, Cert: c.Cert, Key: c.Key}, User: c.User, Password: c.Password, JWTFile: c.JWTFile}
	login, err := given.WithDir(c.TLSDir)
	if err != nil {
		return c, fmt.Errorf("--tls-dir: %w", err)
	}
	if c.TLSDir != "" && c.Cert == "" && login.User != "" && login.Password == "" && c.JWTFile == "" {
		return c, fmt.Errorf("user %q: no password, and no certificate (%[1]s.pem and %[1]s.key) in %s; "+
			`create one with "fencelock cert create --client %[1]s", or set %[3]sCLIENT_PASSWORD`, c.User, c.TLSDir, prefix)
	}
	if login, err = login.WithoutOwnName(); err != nil {
		return c, err
	}

	c.CACert, c.Cert, c.Key, c.User = login.CA, login.Cert, login.Key, login.User
	return c, nil
}

// withTLSDir fills in cfg's TLS files from TLSDir, for the member at host. A port
// that has a certificate of its own keeps all its settings.
func (s Server) withTLSDir(cfg cluster.Config, host string) (cluster.Config, error) {
	if s.TLSDir == "" {
		return cfg, nil
	}
	files, err := certs.FindMember(s.TLSDir, host)
	if err != nil {
		return cfg, fmt.Errorf("--tls-dir: %w", err)
	}

	certAuthByDefault := !s.certAuthOff && len(s.Issuers) == 0
	cfg.ClientTLS = orFiles(s.ClientTLS, files.Client, s.ClientTLS.ClientCertAuth || certAuthByDefault)
	cfg.PeerTLS = orFiles(s.PeerTLS, files.Peer, true)
	s.AuthTokens.KeyFile = cmp.Or(s.AuthTokens.KeyFile, files.JWTKey)
	cfg.AuthTokens = s.tokens()
	return cfg, nil
}

// etcdFiles returns the files that etcd would read in any of the members that TLSDir has a certificate for. The error
// says why those in TLSDir are left out.
func (s Server) etcdFiles() (trust.EtcdFiles, error) {
	files := trust.EtcdFiles{
		Ports:  []trust.Files{trust.Files(s.ClientTLS), trust.Files(s.PeerTLS)},
		Tokens: trust.AuthTokens(s.AuthTokens),
	}

	if s.TLSDir == "" {
		return files, nil
	}

	hosts, err := certs.MemberHosts(s.TLSDir) // there are none in a client's directory
	for _, host := range hosts {
		if cfg, err := s.withTLSDir(cluster.Config{}, host); err == nil {
			files.Ports = append(files.Ports, trust.Files(cfg.ClientTLS), trust.Files(cfg.PeerTLS))
			files.Tokens = trust.AuthTokens(cfg.AuthTokens)
		}
	}
	return files, err
}

// Unchecked returns an error for each of a member's TLS files that [Config.Check] skips because it cannot be read. That
// does not make the settings invalid, since they may be meant for another host or user.
func (c Config) Unchecked() (errs []error) {
	files, err := c.Server.etcdFiles()
	if err != nil {
		errs = append(errs, fmt.Errorf("find a member's files in %s: %w", c.Server.TLSDir, err))
	}

	paths := []string{files.Tokens.KeyFile, files.Tokens.PublicKeyFile}
	for _, port := range files.Ports {
		paths = append(paths, port.CertFile, port.KeyFile, port.CAFile)
	}
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		if path == "" || certs.CheckUndecoded(path, "") != nil { // it has been read
			continue
		}
		if _, err := certs.ReadPEM("a member's file", path); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// usesTLS reports whether both the client port and the peer port use TLS.
func (s Server) usesTLS() bool {
	return s.TLSDir != "" || (s.ClientTLS.CertFile != "" && s.PeerTLS.CertFile != "")
}

// orFiles returns t if it has a certificate, and otherwise the settings for files.
func orFiles(t cluster.TLS, files certs.Files, certAuth bool) cluster.TLS {
	if t.CertFile != "" || t.KeyFile != "" {
		return t
	}
	return cluster.TLS{CertFile: files.Cert, KeyFile: files.Key, CAFile: cmp.Or(t.CAFile, files.CA), ClientCertAuth: certAuth}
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
