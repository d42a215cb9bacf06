//go:build system

package binary

import (
	"bufio"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/program"
)

// newNetwork creates a network namespace that has only loopback. It returns a function that builds commands to run there.
func newNetwork(t *testing.T) func(args ...string) *exec.Cmd {
	t.Helper()
	skip.UnlessRoot(t, "makes a network namespace")

	sleeper := exec.CommandContext(t.Context(), "unshare", "--net", "sh", "-c", "ip link set lo up && echo up && exec sleep 600")
	out, err := sleeper.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, sleeper.Start())
	t.Cleanup(func() { _ = sleeper.Wait() })

	_, err = bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)

	return func(args ...string) *exec.Cmd {
		enter := []string{"--net", "--target", strconv.Itoa(sleeper.Process.Pid)}
		cmd := exec.CommandContext(t.Context(), "nsenter", append(enter, args...)...)
		cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
		return cmd
	}
}

// A member's first start fails if the host lacks its address. After a restart, the member waits for the address, and is alive
// but not ready until then.
func TestAddressLateAtBootAsRoot(t *testing.T) {
	t.Parallel()
	for _, flags := range []string{"--peers=192.0.2.1:2380", "--listen-client=192.0.2.1:2379"} {
		t.Run(flags, func(t *testing.T) {
			inside := newNetwork(t)
			binary := program.Path()
			server := []string{binary, "server", "--data-dir", t.TempDir() + "/data", "--insecure", flags}
			address := func(verb string) {
				require.NoError(t, inside("ip", "address", verb, "192.0.2.1/32", "dev", "lo").Run())
			}
			startWaiting := func() *program.Process {
				member := program.StartCommand(t, inside(server...))
				for line := ""; !strings.Contains(line, "waiting for this host's network"); {
					line, _ = member.AwaitLine(t, "")
				}
				return member
			}

			first := inside(server...)
			if out, _ := first.CombinedOutput(); first.ProcessState.ExitCode() != 1 {
				t.Fatalf("first start: got %v, %s; want exit code 1", first.ProcessState, out)
			}

			address("add")
			member := program.StartCommand(t, inside(server...))
			member.AwaitLine(t, "ready ")
			member.Stop(t, syscall.SIGKILL)

			address("del")
			if code, rest := startWaiting().Stop(t, syscall.SIGTERM); code != 0 {
				t.Errorf("stopped while it waits: got exit code %d, %q; want 0", code, rest)
			}

			member = startWaiting()
			require.NoError(t, inside(binary, "health", "--live").Run())
			if out, err := inside(binary, "health").CombinedOutput(); err == nil || !strings.Contains(string(out), "192.0.2.1") {
				t.Errorf("health: got %v, %s; want it to fail and name the address", err, out)
			}

			address("add")
			member.AwaitLine(t, "ready ")
			require.NoError(t, inside(binary, "health").Run())
		})
	}
}
