package cluster_test

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// etcd reads a member's certificates and keys itself. Each member has them in another encoding.
func TestPEMSavedByWindows(t *testing.T) {
	t.Parallel()
	files, dir := certificates(t)
	require.Must(certs.Create(certs.Config{Dir: dir(""), JWT: true}))(t)

	c := clustertest.StartConfig(t, clustertest.Config{
		Edit: func(i int, cfg *cluster.Config) {
			cfg.ClientTLS, cfg.PeerTLS = files, peerFiles(dir)
			cfg.AuthTokens.KeyFile = dir("jwt.key")

			own := t.TempDir()
			encoding := []string{"UTF-8 with BOM", "UTF-16LE", "UTF-16BE"}[i]
			for _, path := range []*string{
				&cfg.ClientTLS.CertFile, &cfg.ClientTLS.KeyFile,
				&cfg.PeerTLS.CertFile, &cfg.PeerTLS.KeyFile, &cfg.PeerTLS.CAFile, &cfg.AuthTokens.KeyFile,
			} {
				saved := windows.Encodings(require.File(t, *path))[encoding]
				*path = filepath.Join(own, filepath.Base(*path))
				require.NoError(t, os.WriteFile(*path, []byte(saved), 0o600))
			}
		},
	})
	put(t, newTLSEtcd(t, c, clientTLS(t, dir, true)), "k", "v")

	copies := func() []string {
		return require.Must(filepath.Glob(filepath.Join(c.Config(0).DataDir, "*", "*.pem")))(t)
	}
	if got := copies(); runtime.GOOS == "linux" && len(got) != 0 {
		t.Errorf("got the copies %q, want no keys in the data directory", got)
	}
	c.Stop(0)
	if got := copies(); len(got) != 0 {
		t.Errorf("after the stop: got the copies %q, want none", got)
	}
}
