package trust

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

func TestCopiesFollowRenewals(t *testing.T) {
	dir := t.TempDir()
	peer := Files{
		CertFile: filepath.Join(dir, "a-peer.pem"), KeyFile: filepath.Join(dir, "a-peer.key"), CAFile: filepath.Join(dir, "peer-ca.pem"),
	}
	save := func(path, encoding string) {
		require.NoError(t, os.WriteFile(path, []byte(windows.Encodings(require.File(t, path))[encoding]), 0o600))
	}
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
	save(peer.CertFile, "UTF-16LE")

	core, warnings := observer.New(zap.WarnLevel)
	reloader := require.Must(NewPeerReloader(peer, Files{}, nil, zap.New(core)))(t)
	copies := require.Must(NewCopies(filepath.Join(dir, "copies"), peer.CertFile, peer.KeyFile, ""))(t)
	reloader.KeepCurrent(copies)
	if got := copies.Of(peer.KeyFile); got != peer.KeyFile {
		t.Errorf("the plain key was copied to %s, want no copy", got)
	}

	for _, encoding := range []string{"UTF-8 with BOM", "UTF-8", "UTF-16BE"} {
		require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}, Force: true}))(t)
		save(peer.CertFile, encoding)
		want := reloader.Certificate().Leaf
		if got, err := tls.LoadX509KeyPair(copies.Of(peer.CertFile), peer.KeyFile); err != nil || !got.Leaf.Equal(want) {
			t.Errorf("%s: etcd would not find the renewed certificate: %v", encoding, err)
		}
	}

	save(peer.KeyFile, "UTF-8 with BOM")
	reloader.Certificate()
	if got := warnings.All(); len(got) != 1 || !strings.Contains(got[0].ContextMap()["error"].(string), "restart the member") {
		t.Errorf("got the warnings %v, want one about the key that has no copy", got)
	}
}
