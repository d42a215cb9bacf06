//go:build long && linux

package supervisor_test

import (
	"os/exec"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Each script runs a command through $RUN, and prints the outcome, which must be the same with and without fencelock.
func TestCommandBehavesAsWithoutFencelock(t *testing.T) {
	_, other := startMember(t)
	const (
		interleave = `sh -c 'for i in $(seq 500); do echo out $i; printf "err\0\r\377" >&2; done'`
		daemon     = `setsid sh -c "touch up; until [ -e go ] || [ ! -e up ]; do sleep 0.05; done; echo request; touch served"`
		awaitUp    = `until [ -e up ]; do sleep 0.05; done`
		serve      = `touch go; timeout 10 sh -c 'until [ -e served ]; do sleep 0.05; done'; cat log`
	)

	tests := map[string]func(*testing.T, string){}
	for name, script := range map[string]string{
		"one file for both":     `$RUN ` + interleave + ` >log 2>&1; cksum log`,
		"one file opened twice": `$RUN ` + interleave + ` >>log 2>>log; cksum log`,
		"one pipe for both":     `$RUN ` + interleave + ` 2>&1 | cksum`,
		"two pipes":             `{ $RUN ` + interleave + ` | cksum >out; } 2>&1 | cksum; cat out`,
		"the offset is shared":  `{ echo before; $RUN echo during; echo after; } >log; cat log`,
		"seeking":               `$RUN sh -c 'printf 12345; printf x | dd bs=1 seek=3 conv=notrunc status=none' >log; cksum log`,
		"the file fills up":     `$RUN sh -c 'trap "" XFSZ; ulimit -f 1; head -c 3000 /dev/zero' >log; echo $?; wc -c log`,
		"a full device":         `$RUN head -c 3000 /dev/zero >/dev/full 2>/dev/null || echo failed`,
		"the null device":       `$RUN sh -c 'echo out; echo err >&2; exit 3' >/dev/null 2>&1; echo $?`,
		"the reader leaves":     `{ $RUN yes; echo $? >code; } | head -1; cat code`,
		"a daemon with a file":  `$RUN sh -c '` + daemon + ` & ` + awaitUp + `' >>log 2>&1; echo $?; ` + serve,
		"a redirected daemon":   `$RUN sh -c '` + daemon + ` >>log 2>&1 & ` + awaitUp + `' | cat; ` + serve,
		"orphans are reaped":    `$RUN sh -c 'pid=$(sleep 0.1 >&- & echo $!); while kill -0 $pid 2>&-; do sleep 0.05; done; echo gone'`,
		"the signal masks":      `$RUN grep -E "Sig(Blk|Ign)" /proc/self/status`,
	} {
		tests[name] = func(t *testing.T, name string) {
			outcome := func(run string) string {
				cmd := exec.CommandContext(other.context(), "sh", "-c", script)
				cmd.Dir = t.TempDir()
				cmd.Env = append(cmd.Environ(), "FENCELOCK_CLIENT_ENDPOINTS="+other.endpoint, "RUN="+run)
				cmd.WaitDelay = testTimeout
				out, err := cmd.CombinedOutput()
				require.NoError(t, err)
				return string(out)
			}

			want := outcome("")
			for _, flags := range []string{"--tick=2026-01-05T00:00:00Z", "--tick=2026-01-06T00:00:00Z --max-silence=5m"} {
				if got := outcome("fencelock once " + name + " --quiet --trust-exit-code " + flags + " --"); got != want {
					t.Errorf("with %s: got %q, want %q", flags, got, want)
				}
			}
		}
	}

	runTogether(t, other, tests)
}
