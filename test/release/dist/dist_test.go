//go:build release

// Package dist tests the files that "make dist" has built. It installs each package into an empty project, and takes a lock
// with it on a member that runs the shipped binary. It also starts the binaries for other systems, under QEMU and Wine.
// It is a part of "make test-release":
//
//	make dist SYSTEMS="linux/amd64 linux/arm64 windows/amd64"
//	go test -tags release -count=1 ./test/release/dist
package dist

import (
	"bytes"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const top = "../../.."

// project is a directory that starts empty. Its commands know the release through $DIST and $VERSION, and find the shipped
// binary as "fencelock".
type project struct {
	dir     string
	version string
	env     []string
}

func newProject(t *testing.T) *project {
	t.Helper()
	dist, err := filepath.Abs(filepath.Join(top, "dist"))
	require.NoError(t, err)
	suffix := "-" + runtime.GOOS + "-" + runtime.GOARCH
	binaries, _ := filepath.Glob(filepath.Join(dist, "fencelock-*"+suffix))
	if len(binaries) != 1 {
		skip.Test(t, "dist/ has no binary for this machine: run make dist")
	}
	version := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(binaries[0]), "fencelock-"), suffix)

	bin := t.TempDir()
	require.NoError(t, os.Symlink(binaries[0], filepath.Join(bin, "fencelock")))
	env := []string{"DIST=" + dist, "VERSION=" + version, "PATH=" + bin + ":" + os.Getenv("PATH")}
	return &project{dir: t.TempDir(), version: version, env: env}
}

func (p *project) command(t *testing.T, script string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = p.dir
	cmd.Env = append(cmd.Environ(), p.env...)
	return cmd
}

// run runs a shell script, and returns its standard output.
func (p *project) run(t *testing.T, script string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := p.command(t, script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s\nfailed: %v\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func (p *project) write(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600))
}

// wantToken runs a script that takes a lock and prints its token.
func (p *project) wantToken(t *testing.T, script string) {
	t.Helper()
	out := p.run(t, script)
	if token, err := strconv.ParseUint(out, 10, 64); err != nil || token == 0 {
		t.Errorf("%s: got %q, want a token", script, out)
	}
}

func freeAddress(t *testing.T) string {
	t.Helper()
	free, err := port.Free()
	require.NoError(t, err)
	return fmt.Sprintf("127.0.0.1:%d", free)
}

// serve runs fencelock with these arguments until kill is called or the test ends.
// It returns when the member with this metrics address is ready.
func (p *project) serve(t *testing.T, args, metrics string) (kill func()) {
	t.Helper()
	var log bytes.Buffer
	member := p.command(t, "exec fencelock "+args)
	member.Stderr = &log
	require.NoError(t, member.Start())

	kill = func() {
		_ = member.Process.Kill()
		_ = member.Wait()
	}
	t.Cleanup(func() {
		kill()
		if t.Failed() {
			t.Logf("the member's log:\n%s", &log)
		}
	})

	require.Eventually(t, time.Minute, 100*time.Millisecond, "the member is ready", func() bool {
		return p.command(t, "curl --silent --fail --noproxy '*' http://"+metrics+"/readyz").Run() == nil
	})
	return kill
}

// startMember starts a member, and points the project's clients at it.
func (p *project) startMember(t *testing.T) {
	t.Helper()
	args, metrics := p.configureMember(t)
	p.serve(t, args, metrics)
}

// configureMember chooses a member's addresses, points the project's clients at them, and returns what serve needs.
func (p *project) configureMember(t *testing.T) (args, metrics string) {
	t.Helper()
	client, peer, http, metrics := freeAddress(t), freeAddress(t), freeAddress(t), freeAddress(t)
	p.env = append(p.env, "FENCELOCK_CLIENT_ENDPOINTS="+client, "FENCELOCK_HTTP=http://"+http, "FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")

	args = fmt.Sprintf("server --listen-client %s --listen-peer %s --listen-http %s --listen-metrics %s", client, peer, http, metrics)
	return args, metrics
}

func TestChecksums(t *testing.T) {
	p := newProject(t)
	got, want := p.run(t, `cat "$DIST/SHA256SUMS"`), p.run(t, `cd "$DIST"; export LC_ALL=C; sha256sum "fencelock-$VERSION"*`)
	if got != want {
		t.Errorf("got the checksums\n%s\nwant\n%s", got, want)
	}
}

// Each binary records which Go and which modules it was built from. The release has a license for all of them.
func TestLicenses(t *testing.T) {
	prefix := filepath.Join(top, "dist", "fencelock-"+newProject(t).version)
	text := require.File(t, prefix+"-third-party-licenses.txt")

	binaries := require.Must(filepath.Glob(prefix + "-*-a??64*"))(t) // amd64 and arm64
	for _, binary := range binaries {
		info := require.Must(buildinfo.ReadFile(binary))(t)
		linked := []string{"Go " + info.GoVersion}
		for _, module := range info.Deps {
			linked = append(linked, module.Path+" "+module.Version)
		}

		for _, name := range linked {
			if !strings.Contains(text, "\n==== "+name+": ") {
				t.Errorf("%s links %s: got no text for it, want its license", filepath.Base(binary), name)
			}
		}
	}
}
