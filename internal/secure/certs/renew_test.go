package certs_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestRenewalKeepsNames(t *testing.T) {
	dir := t.TempDir()
	for _, step := range []struct {
		cfg  certs.Config
		want string
	}{
		{certs.Config{Also: []string{"*.svc", "10.0.0.1"}}, "*.svc 10.0.0.1 127.0.0.1 ::1 a localhost"},
		{certs.Config{Renew: true}, "*.svc 10.0.0.1 127.0.0.1 ::1 a localhost"},
		{certs.Config{Renew: true, Also: []string{"b", "10.0.0.1"}}, "*.svc 10.0.0.1 127.0.0.1 ::1 a b localhost"},
		{certs.Config{Force: true, Also: []string{"b"}}, "127.0.0.1 ::1 a b localhost"},
	} {
		step.cfg.Dir = dir
		step.cfg.Hosts = []string{"a"}
		mustCreate(t, step.cfg)

		for _, file := range []string{"a.pem", "a-peer.pem"} {
			cert := mustParse(t, filepath.Join(dir, file))
			names := cert.DNSNames
			for _, ip := range cert.IPAddresses {
				names = append(names, ip.String())
			}
			slices.Sort(names)
			if got := strings.Join(names, " "); got != step.want {
				t.Errorf("%s after %+v: got %q, want %q", file, step.cfg, got, step.want)
			}
		}
	}
}

func TestRefusedRenewalWritesNothing(t *testing.T) {
	other := t.TempDir()
	mustCreate(t, certs.Config{Dir: other, Hosts: []string{"b"}})

	for _, test := range []struct{ missing, foreign, want string }{
		{missing: "*", want: "put the CA's files back"},
		{missing: "ca.*", want: "put the CA's files back"},
		{missing: "ca.key", want: "put the CA's files back"},
		{missing: "peer-ca.*", want: "put the CA's files back"},
		{missing: "peer-ca.key", want: "put the CA's files back"},
		{missing: "b-peer.*", want: "copy the old certificate back"},
		{missing: "root.pem", want: "copy the old certificate back"},
		{missing: "jwt.*", want: "leave out --jwt"},
		{foreign: "b-peer.pem", want: "did not sign it"},
		{foreign: "peer-ca.key", want: "does not belong to"},
	} {
		cfg := certs.Config{Dir: t.TempDir(), Hosts: []string{"a", "b"}, Clients: []string{"root"}, JWT: true}
		mustCreate(t, cfg)
		if test.foreign != "" {
			require.NoError(t, os.Rename(filepath.Join(other, test.foreign), filepath.Join(cfg.Dir, test.foreign)))
		} else {
			removeFiles(t, cfg.Dir, test.missing)
		}
		before := contents(t, cfg.Dir)

		cfg.Renew = true
		if _, err := certs.Create(cfg); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v", test, err)
		}
		if !maps.Equal(before, contents(t, cfg.Dir)) {
			t.Errorf("%+v: got changed files, want none", test)
		}
	}
}

// A client's renewal needs neither the peers' CA nor the old key.
func TestRenewalOfAClient(t *testing.T) {
	dir := t.TempDir()
	mustCreate(t, certs.Config{Dir: dir, Hosts: []string{"a"}, Clients: []string{"root"}})
	removeFiles(t, dir, "peer-ca.*")
	removeFiles(t, dir, "root.key")
	before := contents(t, dir)

	mustCreate(t, certs.Config{Dir: dir, Clients: []string{"root"}, Renew: true})
	for name, text := range contents(t, dir) {
		if got, want := text != before[name], strings.HasPrefix(name, "root."); got != want {
			t.Errorf("%s: got a change: %v, want %v", name, got, want)
		}
	}
}

func removeFiles(t *testing.T, dir, pattern string) {
	t.Helper()
	for _, path := range require.Must(filepath.Glob(filepath.Join(dir, pattern)))(t) {
		require.NoError(t, os.Remove(path))
	}
}

// Force is how a renewal drops a name, so it must not create a CA in the wrong directory either.
func TestForceCreatesNoCA(t *testing.T) {
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}, Force: true})
	if files := require.Must(os.ReadDir(dir))(t); err == nil || len(files) > 0 {
		t.Errorf("got %v and the files %v, want a refusal and none", err, files)
	}
}
