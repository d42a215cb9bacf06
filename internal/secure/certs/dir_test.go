package certs_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/secure/certs"
)

func TestFindClient(t *testing.T) {
	for _, test := range []struct{ hosts, clients, user, want string }{
		{"a", "root billing", "billing", "billing.pem"},
		{"a", "root billing", "", "root.pem"},
		{"a", "billing", "alice", "billing.pem"},
		{"a", "billing shop", "", "billing, shop; choose one with --user or FENCELOCK_CLIENT_USER"},
		{"a", "", "", "a.pem"},
	} {
		dir := t.TempDir()
		mustCreate(t, certs.Config{Dir: dir, Hosts: strings.Fields(test.hosts), Clients: strings.Fields(test.clients), JWT: true})

		files, _, err := certs.FindClient(dir, test.user)
		if (err == nil && files.Cert != filepath.Join(dir, test.want)) ||
			(err != nil && !strings.HasSuffix(err.Error(), test.want)) {
			t.Errorf("user %q among %q: got %s, %v; want %s", test.user, test.clients, files.Cert, err, test.want)
		}
	}
}

func TestFindMember(t *testing.T) {
	for _, test := range []struct{ hosts, host, want string }{
		{"a b", "b", "b-peer.pem"},
		{"a ::1", "::1", "--1-peer.pem"},
		{"a", "b", "a-peer.pem"},
		{"a b", "c", "has no c.pem"},
		{"a b", "root", "has no root.pem"},
	} {
		dir := t.TempDir()
		mustCreate(t, certs.Config{Dir: dir, Hosts: strings.Fields(test.hosts), Clients: []string{"root"}, JWT: true})

		files, err := certs.FindMember(dir, test.host)
		found := files.Peer.Cert == filepath.Join(dir, test.want) && files.JWTKey == filepath.Join(dir, "jwt.key")
		if (err == nil && !found) || (err != nil && !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%q among %q: got %+v, %v; want %s", test.host, test.hosts, files, err, test.want)
		}
	}
}
