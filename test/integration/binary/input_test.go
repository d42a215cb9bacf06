//go:build long

package binary

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// Each invalid input makes the member exit with an error that says what is wrong and
// exposes no internals. Package cluster tests more cases.
func TestBadInput(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	foreign := t.TempDir()
	peer := clustertest.FreeAddress(t)
	require.NoError(t, os.WriteFile(file, []byte("no PEM and no directory"), 0o600))
	require.NoError(t, os.MkdirAll(filepath.Join(foreign, "member", "wal", "0000000000000000-0000000000000000.wal"), 0o700))
	uncreatable := "/proc/fencelock" // even for root
	if runtime.GOOS == "darwin" {
		uncreatable = "/System/fencelock"
	}

	for _, test := range []struct {
		args []string
		code int
		want []string
	}{
		{[]string{"--client-cert", file}, 2, []string{"--client-key", "must be given together"}},
		{[]string{"--data-dir", file}, 1, []string{file, "not a directory"}},
		{[]string{"--data-dir", uncreatable + "/data"}, 1, []string{uncreatable}},
		{[]string{"--data-dir", foreign}, 1, []string{foreign, "use another directory"}},
		{[]string{"--listen-client", peer}, 1, []string{peer}},
		{[]string{"--listen-client", "192.0.2.1:2379", "--insecure"}, 1, []string{"192.0.2.1:2379"}},
	} {
		args := program.MemberArgs(filepath.Join(t.TempDir(), "data"), clustertest.FreeAddress(t), peer)
		if test.args[0] == "--data-dir" { // the flag takes one value
			i := slices.Index(args, "--data-dir")
			args = slices.Delete(args, i, i+2)
		}
		r := run(t, append(args, test.args...)...)
		r.want(t, test.code, append(test.want, "fencelock: ")...)
		for _, inside := range []string{"goroutine ", "panic", ".go:"} {
			if strings.Contains(r.stderr, inside) {
				t.Errorf("%v: standard error has %q: %s", test.args, inside, r.stderr)
			}
		}
	}
}

// A member that needs its peers reports within seconds which ones it is waiting for and
// why, and keeps waiting.
func TestWaitingIsExplained(t *testing.T) {
	t.Parallel()
	stranger := httptest.NewServer(http.NotFoundHandler())
	defer stranger.Close()
	me, absent, other := clustertest.FreeAddress(t), clustertest.FreeAddress(t), strings.TrimPrefix(stranger.URL, "http://")

	for _, test := range []struct{ args, want []string }{
		{[]string{"--peers", me + "," + absent, "--name", me}, []string{absent, "connection refused", "start them"}},
		{
			[]string{"--peers", me + "," + other, "--name", me},
			[]string{other, "something other than fencelock answers there", "correct --peers"},
		},
		{[]string{"--peers", me + ",none.invalid:2380", "--name", me}, []string{"none.invalid", "start them"}},
		{[]string{"--join", absent}, []string{"waiting for an answer", absent}},
	} {
		args := program.MemberArgs(filepath.Join(t.TempDir(), "data"), clustertest.FreeAddress(t), me)
		p := program.Start(t, append(args, test.args...)...)
		said := ""
		for slices.ContainsFunc(test.want, func(part string) bool { return !strings.Contains(said, part) }) {
			line, ok := <-p.Lines
			if !ok {
				t.Fatalf("%v: it ended, and said %s; want %q", test.args, said, test.want)
			}
			said += fmt.Sprintln(line)
		}

		if code, _ := p.Stop(t, syscall.SIGTERM); code != 0 {
			t.Errorf("%v: exit code %d after SIGTERM, want 0", test.args, code)
		}
	}
}
