package trust

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"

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
	server, loopback := require.Must(files.Rotating(zap.New(core)))(t), files.Loopback()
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

		require.NoError(t, os.Truncate(files.KeyFile, 0))
		for range 2 {
			wantLatest("with a broken key", served())
		}
		if got := len(warnings.TakeAll()); got != 1 {
			t.Errorf("renewal %d: got %d warnings, want 1", renewal, got)
		}
	}
}
