package trust

import (
	"crypto/tls"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Each renewal takes effect. While the files are broken, the latest good ones stay in use, with one warning each time.
func TestFilesAreReplacedRepeatedly(t *testing.T) {
	dir := t.TempDir()
	files := Files{CertFile: filepath.Join(dir, "a.pem"), KeyFile: filepath.Join(dir, "a.key")}
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)

	core, warnings := observer.New(zap.WarnLevel)
	reloader := require.Must(NewClientReloader(files, Files{}, zap.New(core)))(t)
	server, loopback := reloader.ServerConfig(), reloader.Loopback()
	served := func() *tls.Certificate {
		return &require.Must(server.GetConfigForClient(&tls.ClientHelloInfo{Conn: Expiring(nil)}))(t).Certificates[0]
	}

	for renewal := range 3 {
		require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}, Force: true}))(t)
		want := require.Must(readPair(files.CertFile, files.KeyFile))(t).Leaf.SerialNumber
		wantLatest := func(what string, cert *tls.Certificate) {
			t.Helper()
			if got := cert.Leaf.SerialNumber; got.Cmp(want) != 0 {
				t.Errorf("renewal %d, %s: got the certificate %x, want %x", renewal, what, got, want)
			}
		}
		wantLatest("as a server", served())
		wantLatest("as its own client", require.Must(loopback.GetClientCertificate(nil))(t))
		if one, other := served(), served(); one.Leaf != other.Leaf {
			t.Errorf("renewal %d: got a copy of the certificate for each connection, want them to share one", renewal)
		}

		require.NoError(t, os.Truncate(files.KeyFile, 0))
		for range 2 {
			wantLatest("with a broken key", served())
			wantLatest("as its own client, with a broken key", require.Must(loopback.GetClientCertificate(nil))(t))
		}
		if got := len(warnings.TakeAll()); got != 1 {
			t.Errorf("renewal %d: got %d warnings, want 1", renewal, got)
		}
	}
}

func TestBadFilesAreReportedWithoutAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		files := Files{CertFile: filepath.Join(dir, "a.pem"), KeyFile: filepath.Join(dir, "a.key")}
		require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
		core, warnings := observer.New(zap.WarnLevel)
		go require.Must(NewClientReloader(files, Files{}, zap.New(core)))(t).Run(t.Context())

		for _, path := range []string{files.KeyFile, files.CertFile} {
			require.NoError(t, os.Remove(path))
			time.Sleep(2 * reloadInterval) // in the test's synthetic time
			synctest.Wait()
			if got := warnings.TakeAll(); len(got) != 1 {
				t.Errorf("without %s: got the warnings %v, want one", path, got)
			}
		}
	})
}

// Each file is checked even if it changes alone, and after an earlier change that was accepted. Above all, the peer port
// never trusts the clients' CA, which would let every client make itself root.
func TestEachFileIsCheckedWhenItChanges(t *testing.T) {
	for _, c := range []struct {
		name  string
		port  string              // the port whose files change
		files map[string][]string // each file becomes a copy of the listed ones
	}{
		{"the peers' CA gains the clients'", "peer", map[string][]string{"peer-ca.pem": {"peer-ca.pem", "ca.pem"}}},
		{"the peers' CA becomes the clients'", "peer", map[string][]string{"peer-ca.pem": {"ca.pem"}}},
		{"the peers' CA is empty", "peer", map[string][]string{"peer-ca.pem": nil}},
		{"the peer certificate changes alone", "peer", map[string][]string{"a-peer.pem": {"b-peer.pem"}}},
		{"the peer key changes alone", "peer", map[string][]string{"a-peer.key": {"b-peer.key"}}},
		{"the pair is another member's", "peer", map[string][]string{"a-peer.pem": {"b-peer.pem"}, "a-peer.key": {"b-peer.key"}}},
		{"the pair is the client port's", "peer", map[string][]string{"a-peer.pem": {"a.pem"}, "a-peer.key": {"a.key"}}},
		{"the clients' CA gains the peers'", "client", map[string][]string{"ca.pem": {"ca.pem", "peer-ca.pem"}}},
		{"the clients' CA is empty", "client", map[string][]string{"ca.pem": nil}},
		{"the certificate changes alone", "client", map[string][]string{"a.pem": {"b.pem"}}},
		{"the key changes alone", "client", map[string][]string{"a.key": {"b.key"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, other := t.TempDir(), t.TempDir()
			path := func(name string) string { return filepath.Join(dir, name) }
			require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a", "b"}}))(t)
			require.Must(certs.Create(certs.Config{Dir: other, Clients: []string{"c"}}))(t)
			client := Files{CertFile: path("a.pem"), KeyFile: path("a.key"), CAFile: path("ca.pem")}
			peer := Files{CertFile: path("a-peer.pem"), KeyFile: path("a-peer.key"), CAFile: path("peer-ca.pem")}
			concatenate := func(to string, from ...string) {
				var text string
				for _, file := range from {
					text += require.File(t, file)
				}
				require.NoError(t, os.WriteFile(to, []byte(text), 0o600))
			}

			core, warnings := observer.New(zap.WarnLevel)
			reloader := require.Must(NewClientReloader(client, peer, zap.New(core)))(t)
			if c.port == "peer" {
				reloader = require.Must(NewPeerReloader(peer, client, []url.URL{{Host: "a:2380"}}, zap.New(core)))(t)
			}

			first := reloader.current()
			concatenate(reloader.files.CAFile, reloader.files.CAFile, filepath.Join(other, "ca.pem"))
			good := reloader.current()
			if good.ClientCAs.Equal(first.ClientCAs) {
				t.Fatalf("an additional CA has not taken effect: %v", warnings.All())
			}

			for name, sources := range c.files {
				var paths []string
				for _, source := range sources {
					paths = append(paths, path(source))
				}
				concatenate(path(name), paths...)
			}
			for range 2 {
				got := reloader.current()
				if !got.ClientCAs.Equal(good.ClientCAs) || !got.Certificates[0].Leaf.Equal(good.Certificates[0].Leaf) {
					t.Error("got the new files in use, want the last good ones")
				}
			}
			if got := warnings.All(); len(got) != 1 {
				t.Errorf("got the warnings %v, want one", got)
			}
		})
	}
}
