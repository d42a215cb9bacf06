//go:build release

package dist

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestBinaries(t *testing.T) {
	for _, s := range systems {
		t.Run(s.name, func(t *testing.T) {
			installed := newProject(t)
			s.install(installed, t)
			run := func(name string, test func(*testing.T, *project)) {
				t.Run(name, func(t *testing.T) {
					test(t, &project{dir: t.TempDir(), version: installed.version, env: slices.Clone(installed.env)})
				})
			}

			run("version", testVersion)
			run("restart", testRestart)
			run("restore", testRestore)
			run("no member", testNoMember)
			if !s.unix {
				run("refusals", testRefusals)
				return
			}

			run("demo", testDemo)
			run("command", testCommand)
			run("break", testBreak)
			run("once", testOnce)
		})
	}
}

func testVersion(t *testing.T, p *project) {
	p.wantExit(t, "fencelock version --output json", 0, `"`+p.version)
}

// A member that is killed keeps its locks, records and history, and its tokens go on rising.
func testRestart(t *testing.T, p *project) {
	args, metrics := p.configureMember(t)
	kill := p.serve(t, args, metrics)
	old := p.acquire(t)
	p.run(t, "fencelock kv put account balance 10 --sequencer "+old)

	kill()
	p.serve(t, args, metrics)

	p.wantExit(t, "fencelock acquire account --ttl 1h --reason test", 3, "held")
	p.run(t, "fencelock release "+old)
	p.wantSuccessor(t, old)
	p.wantExit(t, "fencelock history account", 0, fmt.Sprint(tokenOf(t, old)))
}

func testRestore(t *testing.T, p *project) {
	args, metrics := p.configureMember(t)
	kill := p.serve(t, args, metrics)
	old := p.acquire(t)
	p.run(t, "fencelock kv put account balance 10 --sequencer "+old)
	p.run(t, "fencelock snapshot save backup.db")

	kill()
	p.run(t, "fencelock snapshot restore backup.db --data-dir restored")
	p.serve(t, args+" --data-dir restored", metrics)

	p.wantSuccessor(t, old)
}

// Each system has its own words for a refused connection.
func testNoMember(t *testing.T, p *project) {
	p.wantExit(t, "fencelock status --endpoints "+freeAddress(t), 1, "no member is listening there")
}

func testRefusals(t *testing.T, p *project) {
	p.wantExit(t, "fencelock demo", 1, "run it on Linux or macOS")
	p.wantExit(t, "fencelock lock hello -- hostname", 125, `"fencelock acquire"`)
	p.wantExit(t, "fencelock once hello --every day -- hostname", 125, "Linux or macOS")
}

// The demo fails unless an update is lost without the fence, and none with it.
func testDemo(t *testing.T, p *project) {
	p.wantExit(t, "fencelock demo", 0, "refused")
}

func testCommand(t *testing.T, p *project) {
	p.startMember(t)

	p.wantToken(t, "fencelock lock hello --ttl 5m -- printenv FENCELOCK_TOKEN")
	p.wantExit(t, "fencelock lock hello --ttl 5m --try -- sh -c 'echo failing; exit 7'", 7, "failing")
	p.wantExit(t, "fencelock lock hello --ttl 5m --try -- sh -c 'echo dying; kill -9 $$'", 128+9, "dying")
}

// A break ends the command, and even a daemon that it has started. Either would keep the output open until it had left its mark.
func testBreak(t *testing.T, p *project) {
	p.startMember(t)
	p.write(t, "work.sh", `
		setsid --fork sh -c 'echo $FENCELOCK_TOKEN >token; sleep 180; touch survived'
		sleep 180; touch survived`)

	p.wantExit(t, `
		mkfifo token
		fencelock lock hello --ttl 5m -- sh work.sh &
		fencelock break hello --token "$(timeout 120 cat token)" --reason "it hangs" >/dev/null
		wait $!`, 123, "it hangs")
	p.run(t, "test ! -e survived")
}

func testOnce(t *testing.T, p *project) {
	p.startMember(t)

	once := "fencelock once report --tick 2026-01-01T00:00:00Z --ttl 5m -- printenv FENCELOCK_TOKEN"
	p.wantToken(t, once)
	if got := p.run(t, once); got != "" {
		t.Errorf("the second run of a tick printed %q, want nothing", got)
	}
}

// acquire takes the lock "account", and returns its sequencer.
func (p *project) acquire(t *testing.T) string {
	t.Helper()
	return p.run(t, "fencelock acquire account --ttl 1h --reason test")
}

// wantSuccessor checks that the next holder gets a higher token and finds the balance, which the old one can no longer change.
func (p *project) wantSuccessor(t *testing.T, old string) {
	t.Helper()
	next := p.acquire(t)
	if tokenOf(t, next) <= tokenOf(t, old) {
		t.Errorf("got %s after %s, want a higher token", next, old)
	}

	p.wantExit(t, "fencelock kv put account balance 0 --sequencer "+old, 3, "token")
	if got := p.run(t, "fencelock kv get account balance --sequencer "+next); got != "10" {
		t.Errorf("got the balance %q, want 10", got)
	}
}

// wantExit runs a script, and checks its exit code and a part of what it prints.
func (p *project) wantExit(t *testing.T, script string, code int, text string) {
	t.Helper()
	cmd := p.command(t, script)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		t.Errorf("%s: got the error %v and the output\n%s\nwant the exit code %d and %q", script, err, out, code, text)
	}
}

func tokenOf(t *testing.T, sequencer string) uint64 {
	t.Helper()
	_, token, _ := strings.Cut(sequencer, "#")
	return require.Must(strconv.ParseUint(token, 10, 64))(t)
}
