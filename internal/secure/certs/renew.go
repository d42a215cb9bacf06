package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// prepareRenewal checks that the directory has everything that a renewal needs, and adds the names of the old
// certificates to the templates. It writes nothing, so a refused renewal leaves the directory as it was.
func (cfg Config) prepareRenewal(clientPort, peerPort []template) error {
	if err := cfg.inheritNames("ca", clientPort); err != nil {
		return err
	}
	if len(peerPort) > 0 {
		if err := cfg.inheritNames("peer-ca", peerPort); err != nil {
			return err
		}
	}

	hasLoginKey := isRegular(cfg.path("jwt.key")) && isRegular(cfg.path("jwt.pub"))
	if cfg.JWT && !hasLoginKey {
		return fmt.Errorf("%s lacks jwt.key or jwt.pub; leave out --jwt, because the members keep the key that they have", cfg.Dir)
	}
	return nil
}

// checkAuthorities fails if a CA would have to be created, because nobody would trust the certificates that it signs.
func (cfg Config) checkAuthorities() error {
	_, err := cfg.existingAuthority("ca")
	if err == nil && len(cfg.Hosts) > 0 {
		_, err = cfg.existingAuthority("peer-ca")
	}
	return err
}

// existingAuthority reads the directory's CA of this kind, and never creates one.
func (cfg Config) existingAuthority(kind string) (authority, error) {
	a, err := readAuthority(cfg.path(kind+".pem"), cfg.path(kind+".key"))
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w; put the CA's files back, or set --tls-dir to the directory in which the certificates were created", err)
	}
	return a, err
}

// inheritNames adds to each template the names of its old certificate, which the CA of this kind must have signed.
// The old certificates' keys are not needed.
func (cfg Config) inheritNames(kind string, templates []template) error {
	a, err := cfg.existingAuthority(kind)
	if err != nil {
		return err
	}

	for i, t := range templates {
		path := cfg.path(t.file + ".pem")
		old, err := readCert(path)
		switch {
		case err != nil:
			return fmt.Errorf("%w; copy the old certificate back from its host or, if %s is new, create one without --renew", err, t.name)
		case old.CheckSignatureFrom(a.cert) != nil:
			return fmt.Errorf("%s: this directory's CA did not sign it; set --tls-dir to the directory in which it was created", path)
		case old.Subject.CommonName != t.cert.Subject.CommonName:
			return fmt.Errorf("%s belongs to %q, not to the %s %s; check the name", path, old.Subject.CommonName, t.kind, t.name)
		}
		addNames(&templates[i].cert, old)
	}
	return nil
}

// addNames adds the host names and addresses of old that cert lacks.
func addNames(cert, old *x509.Certificate) {
	for _, name := range old.DNSNames {
		if !slices.Contains(cert.DNSNames, name) {
			cert.DNSNames = append(cert.DNSNames, name)
		}
	}
	for _, ip := range old.IPAddresses {
		if !slices.ContainsFunc(cert.IPAddresses, ip.Equal) {
			cert.IPAddresses = append(cert.IPAddresses, ip)
		}
	}
}
