package docs

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A terminal is a reader's shell, into which a test pastes the blocks of a page one by one. Its directory stands in for
// a clone, with the program and the files of deploy/local. Only the ports differ from the reader's.
type terminal struct {
	t     *testing.T
	dir   string
	shell *program.Process
	input io.Writer
	free  map[string]string // the address that replaces each one of the page
	ready int               // how many "ready" lines the members have printed
}

func openTerminal(t *testing.T, env ...string) *terminal {
	t.Helper()
	term := &terminal{t: t, dir: t.TempDir(), free: map[string]string{}}
	require.NoError(t, os.Symlink(program.Path(), filepath.Join(term.dir, "fencelock")))
	require.NoError(t, os.MkdirAll(filepath.Join(term.dir, "deploy/local"), 0o700))
	for _, name := range []string{"m1.yaml", "m2.yaml", "m3.yaml"} {
		settings := term.withFreePorts(require.File(t, "../../deploy/local", name))
		require.NoError(t, os.WriteFile(filepath.Join(term.dir, "deploy/local", name), []byte(settings), 0o600))
	}

	cmd := exec.CommandContext(t.Context(), "bash")
	cmd.Dir = term.dir
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s"}, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // with its background jobs

	var err error
	term.input, err = cmd.StdinPipe()
	require.NoError(t, err)
	term.shell = program.StartCommand(t, cmd)
	term.paste("exec >&2", "")
	return term
}

func (term *terminal) withFreePorts(text string) string {
	return regexp.MustCompile(`127\.0\.0\.1:2\d{3}\b`).ReplaceAllStringFunc(text, func(address string) string {
		if term.free[address] == "" {
			term.free[address] = clustertest.FreeAddress(term.t)
		}
		return term.free[address]
	})
}

// startCluster pastes the block that starts three members, and waits for them. TestMain has done the work of its first line.
func (term *terminal) startCluster(block string) {
	term.t.Helper()
	term.paste(strings.TrimPrefix(block, "go build -o fencelock ./cmd/fencelock\n"), "")
	term.awaitReady(3)
}

// awaitReady waits until members have printed "ready" n times in all.
func (term *terminal) awaitReady(n int) {
	term.t.Helper()
	for ; term.ready < n; term.ready++ {
		term.shell.AwaitLine(term.t, "ready ")
	}
}

// asides are the lines that may appear at any time: those of members, of the shell's job control, and of a caller that waits.
var asides = regexp.MustCompile(`^(m\d is waiting for |ready |stopped |\d{4}-\d\d-\d\dT|bash: .* Killed |fencelock: waiting for )`)

// send types a block, and does not wait for its output.
func (term *terminal) send(block string) {
	term.t.Helper()
	_, err := io.WriteString(term.input, term.withFreePorts(block)+"\n")
	require.NoError(term.t, err)
}

// paste runs a block, and compares all that it prints with the output that the page shows.
func (term *terminal) paste(block, shown string) {
	term.t.Helper()
	const prompt = "end of the block"
	term.send(block + "\necho " + prompt)

	var got strings.Builder
	_, lines := term.shell.AwaitLine(term.t, prompt)
	for _, line := range lines {
		if strings.HasPrefix(line, "ready ") {
			term.ready++
		}
		if !asides.MatchString(line) {
			got.WriteString(line + "\n")
		}
	}
	if !outputPattern(shown).MatchString(got.String()) {
		term.t.Fatalf("%s\ngot the output\n%s\nwant\n%s", block, &got, shown)
	}
}
