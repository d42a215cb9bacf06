// Package certs creates the certificates of a cluster in one directory: a CA for each
// of its two ports, certificates for members and clients, and the key with which members
// sign login tokens.
//
//	ca.pem         ca.key         the CA of the client port
//	HOST.pem       HOST.key       of a member at the client port, by its address
//	NAME.pem       NAME.key       of a client, whose common name is its user name
//	peer-ca.pem    peer-ca.key    the CA of the peer port, which signs members only
//	HOST-peer.pem  HOST-peer.key  of a member at the peer port
//	jwt.pub        jwt.key        the key pair for login tokens
//
// There are two CAs because anyone who is accepted at the peer port has full control. The CAs are
// created once, and never replaced. No member needs their keys, which should be stored elsewhere.
//
// Keys have mode 0600. Existing files are overwritten only if [Config] says so. Files are
// written under a temporary name and renamed, so a member that reloads them sees either
// the old file or the new one.
//
// [FindMember] and [FindClient] choose among such files, and [LoadKeyPair] and [LoadPool] read
// them. The package needs only the standard library.
package certs

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// These are the common names of the members' certificates. No client can have them,
// because they contain a space.
const (
	MemberName = "fencelock member" // used on the client port
	PeerName   = "fencelock peer"   // used on the peer port
)

// Config says which certificates to create.
type Config struct {
	Dir     string   // created with mode 0700 if missing
	Hosts   []string // the members: names or IP addresses, without ports
	Also    []string // other names and addresses at which the members are reached
	Clients []string // common names
	JWT     bool     // also create the key pair for login tokens
	Days    int      // validity of certificates; 1 to 3650; default 365
	Renew   bool     // replace existing certificates and keep their names; fail if one of them or its CA is missing
	Force   bool     // replace any file except those of the CAs; fail if a CA is missing
}

// Made is one certificate or key pair in the directory.
type Made struct {
	Kind    string    // "ca", "member", "client", "peer-ca", "peer" or "jwt"
	Name    string    // the member's host or the client's common name
	Cert    string    // path of the certificate, or of the public key for "jwt"
	Key     string    // path of the private key
	Expires time.Time // zero for "jwt"
	Kept    bool      // the files already existed
}

// Create creates whatever is missing from the directory, and returns both the new and the existing entries.
func Create(cfg Config) ([]Made, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	cfg.Days = cmp.Or(cfg.Days, DefaultDays)

	clientPort := cfg.clientPortTemplates()
	peerPort := cfg.peerPortTemplates()
	if cfg.Renew {
		if err := cfg.prepareRenewal(clientPort, peerPort); err != nil {
			return nil, fmt.Errorf("nothing was renewed: %w", err)
		}
	}
	if cfg.Force {
		if err := cfg.checkAuthorities(); err != nil {
			return nil, fmt.Errorf("nothing was replaced: %w", err)
		}
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}

	all, err := cfg.issueAll("ca", "fencelock CA", clientPort)
	if err != nil {
		return all, err
	}

	if len(cfg.Hosts) > 0 {
		peers, err := cfg.issueAll("peer-ca", "fencelock peer CA", peerPort)
		all = append(all, peers...)
		if err != nil {
			return all, err
		}
	}

	if cfg.JWT {
		made, err := cfg.jwt()
		if err != nil {
			return all, err
		}
		all = append(all, made)
	}
	return all, nil
}

// issueAll returns the CA of this kind, followed by a certificate from it for each
// template.
func (cfg Config) issueAll(kind, commonName string, templates []template) ([]Made, error) {
	authority, ca, err := cfg.authority(kind, commonName)
	if err != nil {
		return nil, err
	}

	all := []Made{ca}
	for _, template := range templates {
		made, err := cfg.issue(authority, template)
		if err != nil {
			return all, err
		}
		all = append(all, made)
	}
	return all, nil
}

// Check returns an error if the configuration is invalid. It does not access any files.
func (cfg Config) Check() error {
	cfg.Days = cmp.Or(cfg.Days, DefaultDays)
	switch {
	case cfg.Dir == "":
		return errors.New("directory for certificates: its name is empty")
	case cfg.Days < 1 || cfg.Days > MaxDays:
		return fmt.Errorf("days %d: want 1 to %d", cfg.Days, MaxDays)
	case cfg.Renew && cfg.Force:
		return errors.New("renew and force: give only one; renew keeps the certificates' names, and force does not")
	}

	taken := map[string]string{"ca": "the CA", "peer-ca": "the peers' CA", "jwt": "the key for logins"}
	for _, host := range cfg.Hosts {
		if err := reserve(taken, fileName(host), "member "+host); err != nil {
			return err
		}
		if err := reserve(taken, fileName(host)+"-peer", "member "+host); err != nil {
			return err
		}
	}

	for _, host := range cfg.Also {
		if strings.ContainsAny(host, "/: ") && net.ParseIP(host) == nil {
			return fmt.Errorf("name %q: want a host name or an IP address, without a port", host)
		}
	}

	for _, name := range cfg.Clients {
		if err := checkClient(name); err != nil {
			return err
		}
		if err := reserve(taken, name, "client "+name); err != nil {
			return err
		}
	}
	return nil
}

// reserve makes sure that no two certificates use the same files.
func reserve(taken map[string]string, file, who string) error {
	key := strings.ToLower(file) // some file systems ignore case
	if other, ok := taken[key]; ok {
		return fmt.Errorf("%s and %s would share the file %s.pem; name them differently", other, who, file)
	}
	taken[key] = who
	return nil
}

// maxName is the longest common name that X.509 allows, in characters.
const maxName = 64

func checkClient(name string) error {
	for _, r := range name {
		if r <= ' ' || r > '~' || strings.ContainsRune(`/\:*?"<>|`, r) {
			return fmt.Errorf("client %q: want letters, digits and punctuation that is valid in file names", name)
		}
	}
	if name == "" || len(name) > maxName || strings.HasPrefix(name, ".") || strings.HasPrefix(name, "-") {
		return fmt.Errorf("client %q: want a name of 1 to %d characters that does not begin with '.' or '-'", name, maxName)
	}
	return nil
}

// fileName returns the base name of a member's files. Some file systems do not allow
// colons.
func fileName(host string) string { return strings.ReplaceAll(host, ":", "-") }

// template is a certificate to be issued.
type template struct {
	kind, name, file string
	cert             x509.Certificate
}

func (cfg Config) clientPortTemplates() []template {
	var list []template
	for _, host := range cfg.Hosts {
		list = append(list, template{"member", host, fileName(host), cfg.memberTemplate(MemberName, host)})
	}
	for _, name := range cfg.Clients {
		list = append(list, template{"client", name, name, clientTemplate(name)})
	}
	return list
}

func (cfg Config) peerPortTemplates() []template {
	var list []template
	for _, host := range cfg.Hosts {
		list = append(list, template{"peer", host, fileName(host) + "-peer", cfg.memberTemplate(PeerName, host)})
	}
	return list
}

func (cfg Config) path(name string) string { return filepath.Join(cfg.Dir, name) }

// memberTemplate returns a certificate for the member's addresses and, for commands on
// the same host, for loopback. It is also a client certificate, because members connect
// to each other.
func (cfg Config) memberTemplate(commonName, own string) x509.Certificate {
	cert := clientTemplate(commonName)
	cert.ExtKeyUsage = append(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	for _, host := range append([]string{"localhost", "127.0.0.1", "::1", own}, cfg.Also...) {
		if ip := net.ParseIP(host); ip != nil {
			cert.IPAddresses = append(cert.IPAddresses, ip)
		} else {
			cert.DNSNames = append(cert.DNSNames, host)
		}
	}
	return cert
}
