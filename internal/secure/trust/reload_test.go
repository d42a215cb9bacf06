package trust

import (
	"crypto/tls"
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
