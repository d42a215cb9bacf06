package trust

import (
	"crypto/tls"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/internal/test/windows"
)

const mark = "\ufeff"

// A bundle is refused exactly if its reader, etcd or we, would miss one of its CAs. The error's command repairs it.
func TestNoCAIsDroppedSilently(t *testing.T) {
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
	first, second := require.File(t, dir, "ca.pem"), require.File(t, dir, "peer-ca.pem")
	both := require.Must(tlsutil.NewCertPool([]string{filepath.Join(dir, "ca.pem"), filepath.Join(dir, "peer-ca.pem")}))(t)
	utf16 := func(text string) string { return windows.Encodings(text)["UTF-16LE"] }

	for name, c := range map[string]struct {
		text       string
		etcd, ours bool // who can read it
	}{
		"CRLF":                       {windows.Encodings(first + second)["UTF-8"], true, true},
		"marks in front of comments": {mark + "# Zoë's CA\n" + first + mark + "Bag Attributes\n" + second, true, true},
		"a mark":                     {mark + first + second, false, true},
		"UTF-16LE":                   {utf16(first + second), false, true},
		"UTF-16BE":                   {windows.Encodings(first + second)["UTF-16BE"], false, true},
		"a mark in the middle":       {first + mark + second, false, false},
		"UTF-16 after ASCII":         {first + utf16(second), false, false},
		"ASCII after UTF-16":         {utf16(first) + second, false, false},
		"UTF-16 without a mark":      {utf16(first + second)[2:], false, false},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "Zoë's $CAs.pem")
			require.NoError(t, os.WriteFile(path, []byte(c.text), 0o600))
			files := EtcdFiles{Ports: []Files{{CAFile: path}}}
			etcdReads := func() bool { return require.Must(tlsutil.NewCertPool([]string{path}))(t).Equal(both) }

			pool, err := certs.LoadPool(path)
			if c.ours && !both.Equal(pool) || !c.ours && (err == nil || !strings.Contains(err.Error(), "byte order mark")) {
				t.Errorf("LoadPool: got %v, want both CAs: %t, or else the cause", err, c.ours)
			}

			refusal := files.Check()
			if etcdReads() != c.etcd || (refusal == nil) != c.etcd {
				t.Fatalf("etcd reads both CAs: %t, and the check says %v; want it accepted: %t", etcdReads(), refusal, c.etcd)
			}
			if refusal == nil {
				return
			}

			if _, err := exec.LookPath("perl"); err != nil {
				skip.Test(t, "%v", err)
			}
			_, command, _ := strings.Cut(refusal.Error(), "run: ")
			out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
			mode := require.Must(os.Stat(path))(t).Mode()
			if err != nil || !etcdReads() || files.Check() != nil || mode != 0o600 {
				t.Errorf("%s: got %v, %q and the mode %v; want both CAs in a private file", command, err, out, mode)
			}
		})
	}
}

// "openssl ecparam -genkey" puts a block in front of the key, which etcd does not need.
func TestMarkMayHideWhatEtcdDoesNotNeed(t *testing.T) {
	dir := t.TempDir()
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
	port := Files{CertFile: filepath.Join(dir, "a.pem"), KeyFile: filepath.Join(dir, "a.key")}
	const parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
	require.NoError(t, os.WriteFile(port.KeyFile, []byte(mark+parameters+require.File(t, port.KeyFile)), 0o600))

	require.Must(tls.LoadX509KeyPair(port.CertFile, port.KeyFile))(t)
	require.NoError(t, EtcdFiles{Ports: []Files{port}}.Check())
}

// A file that is only saved again has the same certificates, so the Reloader sees no change.
func TestMarkIsReportedEachTimeItAppears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
		key, plain := filepath.Join(dir, "a.key"), require.File(t, dir, "a.key")
		core, warnings := observer.New(zap.WarnLevel)
		go EtcdFiles{Ports: []Files{{KeyFile: key}}}.Watch(t.Context(), zap.New(core))

		for _, marks := range []int{0, 1, 0, 1} {
			require.NoError(t, os.WriteFile(key, []byte(strings.Repeat(mark, marks)+plain), 0o600))
			time.Sleep(3 * reloadInterval) // in the test's synthetic time
			synctest.Wait()
			if got := warnings.TakeAll(); len(got) != marks {
				t.Errorf("got the warnings %v, want %d", got, marks)
			}
		}
	})
}
