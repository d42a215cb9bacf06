package certs

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Files holds the paths of the TLS files for one end of a connection.
type Files struct{ CA, Cert, Key string }

// MemberFiles holds the paths of the files that one member uses.
type MemberFiles struct {
	Client, Peer Files  // the files for the client port and the peer port
	JWTKey       string // empty if the directory has none
}

// FindMember returns a member's files in a directory that [Create] made, or in a partial copy of such a directory.
// If the directory has files for only one member, it picks those. Otherwise it picks the files named after host.
func FindMember(dir, host string) (MemberFiles, error) {
	members, _, err := list(dir)
	if err != nil {
		return MemberFiles{}, err
	}

	name := fileName(host)
	if len(members) == 1 {
		name = members[0]
	}
	if !slices.Contains(members, name) {
		return MemberFiles{}, fmt.Errorf("%s has no %s.pem and %[2]s.key for this member; "+
			`create them with "fencelock cert create --peers HOST:PORT", and copy them there`, dir, name)
	}

	found := MemberFiles{Client: filesOf(dir, "ca", name), Peer: filesOf(dir, "peer-ca", name+"-peer")}
	if key := filepath.Join(dir, "jwt.key"); isRegular(key) {
		found.JWTKey = key
	}
	return found, nil
}

// MemberHosts returns the hosts of the members that have certificates in a directory that [Create] made.
func MemberHosts(dir string) ([]string, error) {
	hosts, _, err := list(dir)
	for i, name := range hosts {
		if address := strings.ReplaceAll(name, "-", ":"); net.ParseIP(address) != nil { // undoes fileName
			hosts[i] = address
		}
	}
	return hosts, err
}

// Login holds a client's credentials.
type Login struct {
	Files
	User, Password string
	JWTFile        string
}

// WithDir fills in l's unset files from dir. An empty dir changes nothing. A User without a
// password only chooses the certificate, and is cleared. A login by JWT gets no certificate.
func (l Login) WithDir(dir string) (Login, error) {
	if dir == "" {
		return l, nil
	}

	l.CA = cmp.Or(l.CA, filepath.Join(dir, "ca.pem"))
	if l.Cert != "" || l.Key != "" || l.JWTFile != "" {
		return l, nil
	}

	files, name, err := FindClient(dir, l.User)
	if err != nil {
		return l, err
	}
	l.Cert, l.Key = files.Cert, files.Key
	if l.User == name && l.Password == "" {
		l.User = ""
	}
	return l, nil
}

// WithoutOwnName clears a User without a password if it is the user of l's certificate, and returns an error if it is another.
func (l Login) WithoutOwnName() (Login, error) {
	if l.User == "" || l.Password != "" || l.JWTFile != "" || l.Cert == "" || l.Key == "" {
		return l, nil
	}

	pair, err := LoadKeyPair(l.Cert, l.Key)
	if err != nil {
		return l, err
	}
	if err := CheckUser(pair.Leaf, l.User); err != nil {
		return l, fmt.Errorf("%s: %w", l.Cert, err)
	}
	l.User = ""
	return l, nil
}

// CheckUser returns an error unless cert logs in as user, who has given no password.
func CheckUser(cert *x509.Certificate, user string) error {
	if owner := cert.Subject.CommonName; owner != user {
		return fmt.Errorf("the certificate belongs to the user %q, not to %.100q: correct the user or the certificate, or give a password",
			owner, user)
	}
	return nil
}

// FindClient returns a client's files in a directory that [Create] made, and the name of its certificate. It prefers the
// user's certificate, then the only client certificate, then root's. If the directory has no client certificates,
// the name is empty, and the files have a member's certificate (which names no user) or no certificate at all.
func FindClient(dir, user string) (files Files, name string, err error) {
	members, clients, err := list(dir)
	switch {
	case err != nil:
		return Files{}, "", err
	case slices.Contains(clients, user):
		name = user
	case len(clients) == 1:
		name = clients[0]
	case slices.Contains(clients, "root"):
		name = "root"
	case len(clients) > 0:
		const advice = "choose one with --user or FENCELOCK_CLIENT_USER"
		return Files{}, "", fmt.Errorf("%s has the certificates of %s; "+advice, dir, strings.Join(clients, ", "))
	case len(members) > 0:
		return filesOf(dir, "ca", members[0]), "", nil
	default:
		return Files{CA: filepath.Join(dir, "ca.pem")}, "", nil
	}
	return filesOf(dir, "ca", name), name, nil
}

func filesOf(dir, ca, name string) Files {
	return Files{CA: filepath.Join(dir, ca+".pem"), Cert: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+".key")}
}

// list returns the base names of the certificates for the client port that have a key beside them.
func list(dir string) (members, clients []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, err
	}

	for _, entry := range entries {
		name, ok := strings.CutSuffix(entry.Name(), ".pem")
		files := filesOf(dir, "ca", name)
		if !ok || !isRegular(files.Cert) || !isRegular(files.Key) {
			continue
		}

		cert, err := readCert(files.Cert)
		switch {
		case err != nil:
			return nil, nil, err
		case cert.Subject.CommonName == MemberName:
			members = append(members, name)
		case cert.Subject.CommonName != PeerName && !cert.IsCA:
			clients = append(clients, name)
		}
	}
	return members, clients, nil
}

func isRegular(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}
