package binary

import (
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// inSession makes cmd start a session of its own, which has no terminal. The command receives SIGHUP even if the tests run
// under nohup, because an ignored signal stays ignored across exec, but a caught one does not.
func inSession(cmd *exec.Cmd) *exec.Cmd {
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// inTerminal makes a new terminal the controlling terminal and the standard input of cmd. Closing window hangs it up.
func inTerminal(t *testing.T, cmd *exec.Cmd) (window *os.File) {
	t.Helper()
	window, terminal, err := pty.Open()
	require.NoError(t, err)
	t.Cleanup(func() {
		window.Close()
		terminal.Close()
	})

	inSession(cmd).SysProcAttr.Setctty = true
	cmd.Stdin = terminal
	return window
}

// awaitHangupIgnored waits until a process has logged that it ignores a SIGHUP.
func awaitHangupIgnored(t *testing.T, p *program.Process) {
	t.Helper()
	for {
		line, _ := p.AwaitLine(t, "")
		if strings.Contains(line, "ignoring SIGHUP: certificates are reloaded automatically") {
			return
		}
	}
}

func awaitListener(t *testing.T, address string) {
	t.Helper()
	require.Eventually(t, program.Timeout, 10*time.Millisecond, "something listens at "+address, func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	})
}

// wantStoppedCleanly checks that the member has written its database's checksum, which a killed one does not do.
func wantStoppedCleanly(t *testing.T, dir string) {
	t.Helper()
	if notes := run(t, "snapshot", "save", "-", "--from-dir", dir).want(t, 0).stderr; strings.Contains(notes, "no checksum") {
		t.Errorf("got %q, want the directory of a member that has stopped cleanly", notes)
	}
}

// Without a terminal, a member survives SIGHUP while it reads its configuration, and while it serves.
func TestHangupWithoutTerminal(t *testing.T) {
	t.Parallel()
	client, settings := clustertest.FreeAddress(t), filepath.Join(t.TempDir(), "settings.yaml")
	require.NoError(t, syscall.Mkfifo(settings, 0o600))
	args := append(program.MemberArgs(t.TempDir()+"/data", client, clustertest.FreeAddress(t)), "--config", settings,
		"--log-level", "error")
	server := program.StartCommand(t, inSession(program.Command(t, args...)))

	var pipe *os.File
	require.Eventually(t, program.Timeout, 10*time.Millisecond, "the member opens its configuration", func() bool {
		var err error
		pipe, err = os.OpenFile(settings, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err == nil
	})
	require.NoError(t, server.Cmd.Process.Signal(syscall.SIGHUP))
	require.NoError(t, pipe.Close())
	awaitHangupIgnored(t, server)
	run(t, "lock", "a", "--endpoints", client, "--request-timeout", "1m", "--", "true").want(t, 0)

	require.NoError(t, server.Cmd.Process.Signal(syscall.SIGHUP))
	awaitHangupIgnored(t, server)
	run(t, "lock", "a", "--endpoints", client, "--", "true").want(t, 0)

	if code, rest := server.Stop(t, syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d, want 0; standard error %q", code, rest)
	}
}

// Under nohup, a member outlives its terminal.
func TestHangupUnderNohup(t *testing.T) {
	t.Parallel()
	client := clustertest.FreeAddress(t)
	member := program.Command(t, program.MemberArgs(t.TempDir()+"/data", client, clustertest.FreeAddress(t))...)
	cmd := exec.CommandContext(t.Context(), "nohup", member.Args...)
	cmd.Env = member.Env
	window := inTerminal(t, cmd)
	server := program.StartCommand(t, cmd)
	server.AwaitLine(t, "ready ")

	require.NoError(t, window.Close())
	awaitHangupIgnored(t, server)
	run(t, "lock", "a", "--endpoints", client, "--", "true").want(t, 0)
}

// A member stops cleanly when its terminal is closed, although it can no longer write to it, and more signals follow.
func TestHangupOfTerminal(t *testing.T) {
	t.Parallel()
	dir, client := t.TempDir()+"/data", clustertest.FreeAddress(t)
	cmd := program.Command(t, program.MemberArgs(dir, client, clustertest.FreeAddress(t))...)
	window := inTerminal(t, cmd)
	cmd.Stderr = cmd.Stdin.(*os.File)
	require.NoError(t, cmd.Start())
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	run(t, "lock", "a", "--endpoints", client, "--request-timeout", "1m", "--", "true").want(t, 0)

	require.NoError(t, window.Close())
	require.Eventually(t, program.Timeout, time.Millisecond, "the member exits", func() bool {
		_ = cmd.Process.Signal(syscall.SIGHUP) // fails once it has exited
		return len(exited) > 0
	})
	require.NoError(t, <-exited)
	wantStoppedCleanly(t, dir)
}

// A member that is still waiting for its peers does not outlive its terminal either, and says why it stops.
func TestHangupOfTerminalBeforeReady(t *testing.T) {
	t.Parallel()
	c := program.NewCluster(t)
	cmd := program.Command(t, c.Args[0]...)
	window := inTerminal(t, cmd)
	server := program.StartCommand(t, cmd)
	awaitListener(t, c.Endpoints[0])

	require.NoError(t, window.Close())
	code, rest := awaitExit(t, server)
	if code != 0 || !slices.ContainsFunc(rest, func(line string) bool { return strings.Contains(line, "stopping on SIGHUP") }) {
		t.Errorf("exit code %d and %q, want 0 and that it stops on SIGHUP", code, rest)
	}
}

// The gateway and the console treat SIGHUP as a member does.
func TestHangupOfOtherServers(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"gateway", "--listen-http", clustertest.FreeAddress(t)}, {"console"}} {
		t.Run(args[0], func(t *testing.T) {
			start := func(cmd *exec.Cmd) *program.Process {
				cmd.Env = append(cmd.Env, "FENCELOCK_CLIENT_ENDPOINTS="+clustertest.FreeAddress(t))
				cmd.Args = append([]string{"sh", "-c", `exec "$@" >&2`, "sh"}, cmd.Args...) // the console prints to standard output
				cmd.Path = "/bin/sh"
				p := program.StartCommand(t, cmd)
				p.AwaitLine(t, "") // its address
				return p
			}

			daemon := start(inSession(program.Command(t, args...)))
			for range 2 {
				require.NoError(t, daemon.Cmd.Process.Signal(syscall.SIGHUP))
				awaitHangupIgnored(t, daemon)
			}
			if code, rest := daemon.Stop(t, syscall.SIGTERM); code != 0 {
				t.Errorf("without a terminal: exit code %d, want 0; standard error %q", code, rest)
			}

			cmd := program.Command(t, args...)
			inTerminal(t, cmd)
			if code, rest := start(cmd).Stop(t, syscall.SIGHUP); code != 0 {
				t.Errorf("in a terminal: exit code %d, want 0; standard error %q", code, rest)
			}
		})
	}
}
