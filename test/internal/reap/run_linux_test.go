//go:build long

package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// asReap is the environment variable that makes the test binary run main.
const asReap = "FENCELOCK_TEST_AS_REAP"

func TestMain(m *testing.M) {
	if os.Getenv(asReap) != "" {
		main()
	}
	m.Run()
}

// script stands in for a test. It starts a server as a grandchild with a session of its own, and fails when its input ends.
const script = `setsid sh -c 'sleep 300 & echo $! "$TMPDIR"; wait' & read _; exit 7`

func TestNothingIsLeft(t *testing.T) {
	for name, test := range map[string]struct {
		signal syscall.Signal // 0: the command ends by itself
		group  bool           // the signal goes to the whole process group, and not only to the parent of reap
	}{
		"the command fails":    {},
		"Ctrl-C":               {syscall.SIGINT, true},
		"the group is killed":  {syscall.SIGKILL, true},
		"the parent is killed": {syscall.SIGKILL, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			parent := exec.Command("sh", "-c", `"$0" sh -c "$1"; exit $?`, os.Args[0], script)
			parent.Env = append(os.Environ(), asReap+"=1")
			parent.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			stdin, err := parent.StdinPipe()
			require.NoError(t, err)
			stdout, err := parent.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, parent.Start())

			var server int
			var dir string
			_, err = fmt.Fscan(stdout, &server, &dir)
			require.NoError(t, err)

			if test.signal == 0 {
				require.NoError(t, stdin.Close())
			} else {
				target := parent.Process.Pid
				if test.group {
					awaitOwnGroup(t, target)
					target = -target
				}
				require.NoError(t, syscall.Kill(target, test.signal))
			}

			require.NoError(t, stdout.(*os.File).SetReadDeadline(time.Now().Add(time.Minute)))
			if _, err := io.ReadAll(stdout); err != nil { // the pipe stays open until the last process has exited
				_ = syscall.Kill(server, syscall.SIGKILL)
				t.Fatalf("got %v, want all processes to end", err)
			}

			_ = parent.Wait()
			if got := parent.ProcessState.ExitCode(); test.signal == 0 && got != 7 {
				t.Errorf("got the exit code %d, want the command's, 7", got)
			}
			if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("stat %s: got %v, want the directory removed", dir, err)
			}
		})
	}
}

// awaitOwnGroup waits until reap has left the process group of its parent.
func awaitOwnGroup(t *testing.T, parent int) {
	t.Helper()
	var reap int
	_, err := fmt.Sscan(require.File(t, fmt.Sprintf("/proc/%d/task/%d/children", parent, parent)), &reap)
	require.NoError(t, err)
	require.Eventually(t, time.Minute, time.Millisecond, "reap has a process group of its own", func() bool {
		group, _ := syscall.Getpgid(reap)
		return group == reap
	})
}
