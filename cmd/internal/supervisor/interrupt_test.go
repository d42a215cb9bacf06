//go:build long && linux

package supervisor_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// These are the calling scripts of a scenario. "$@" is the command with its wrapper.
const (
	plainCall    = `"$@"; echo next $? >>log`
	pipedCall    = `"$@" | cat; echo next $? >>log`
	fedCall      = `true | "$@"; echo next $? >>log`
	detachedCall = `nohup "$@" >/dev/null 2>&1 & trap "" INT HUP; touch detached; wait $!; echo next $? >>log`
)

// These are the commands of a scenario. They wait for cat, which exits when the test closes the named pipe.
const (
	plainCommand    = `exec cat pipe`
	trappingCommand = `trap "exit 3" INT; cat pipe`
	survivorCommand = `trap : INT; cat pipe; true`
	reloadCommand   = `trap "touch handled" HUP USR1 USR2; (cat pipe; echo child $? >>log) &
		until [ -e handled ]; do sleep 0.02; done; wait`
)

var keys = map[syscall.Signal]string{syscall.SIGINT: ctrlC, syscall.SIGQUIT: ctrlBackslash}

// recipient says where a signal is sent.
type recipient string

const (
	toJob     recipient = "job" // by a key if there is one, or else to the script's process group
	toWrapper recipient = "wrapper"
	toCommand recipient = "command"
)

// scenario is a script that runs a command under a lock, and a signal that arrives in the meantime.
type scenario struct {
	shell, call, command string
	terminal             bool
	signal               syscall.Signal
	to                   recipient

	flockFlags string
	differs    string // the outcome under fencelock, if it differs on purpose
}

func scenarios(shell string, terminal bool) map[string]scenario {
	all := map[string]scenario{}
	add := func(name string, s scenario) {
		if shell != "bash" && (s.to != toJob || keys[s.signal] == "") {
			return // shells differ only in what they do after a key press
		}

		s.shell, s.terminal = shell, terminal
		s.call = cmp.Or(s.call, plainCall)
		s.command = cmp.Or(s.command, plainCommand)
		all[fmt.Sprintf("%s, %v to the %s", name, s.signal, s.to)] = s
	}

	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGUSR1} {
		add("plain", scenario{signal: signal, to: toJob})
		add("plain", scenario{signal: signal, to: toWrapper})
	}
	add("plain", scenario{signal: syscall.SIGTERM, to: toCommand})
	add("first in a pipeline", scenario{call: pipedCall, signal: syscall.SIGINT, to: toJob})
	add("last in a pipeline", scenario{call: fedCall, signal: syscall.SIGINT, to: toJob})
	add("detached", scenario{call: detachedCall, signal: syscall.SIGINT, to: toJob})
	add("detached", scenario{call: detachedCall, signal: syscall.SIGHUP, to: toJob})

	// flock passes no signal on, so it has to become the command.
	for _, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2} {
		add("reload", scenario{command: reloadCommand, signal: signal, to: toWrapper, flockFlags: "--no-fork"})
	}

	trapped := scenario{command: trappingCommand, signal: syscall.SIGINT, to: toJob}
	if terminal {
		trapped.differs = "next 3\nexit status 0"
	}
	add("trapped", trapped)
	add("survived", scenario{command: survivorCommand, signal: syscall.SIGINT, to: toWrapper, differs: "next 0\nexit status 0"})

	direct := scenario{signal: syscall.SIGINT, to: toCommand}
	if terminal {
		direct.differs = "signal: interrupt"
	}
	add("plain", direct)

	return all
}

// outcome plays the scenario, and returns what the script has logged and how it has ended.
func (s scenario) outcome(t *testing.T, endpoint, wrapper string) string {
	dir := t.TempDir()
	read := func(name string) string {
		text, _ := os.ReadFile(filepath.Join(dir, name))
		return string(text)
	}
	pidOf := func(who recipient) int {
		pid, err := strconv.Atoi(strings.TrimSpace(read(string(who))))
		require.NoError(t, err)
		return pid
	}
	awaitFile := func(name string) {
		eventually(t, "the file "+name, func() bool {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		})
	}
	require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "pipe"), 0o600))

	script := exec.CommandContext(t.Context(), s.shell, "-c", "ulimit -c 0; "+s.call, "script",
		"sh", "-c", `echo $$ >wrapper; exec `+wrapper+` sh -c "$0"`, "echo $$ >command; "+s.command)
	script.Dir = dir
	script.Env = append(script.Environ(), "FENCELOCK_CLIENT_ENDPOINTS="+endpoint)
	script.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: s.terminal}
	keyboard, tty := openPair(t)
	defer keyboard.Close()
	defer tty.Close()
	if s.terminal {
		script.Stdin, script.Stdout, script.Stderr = tty, tty, tty
	}
	require.NoError(t, script.Start())

	var pipe *os.File
	eventually(t, "cat opens the pipe", func() bool {
		pipe, _ = os.OpenFile(filepath.Join(dir, "pipe"), os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return pipe != nil
	})
	defer pipe.Close()
	if s.call == detachedCall {
		awaitFile("detached")
	}
	eventually(t, "the script waits", func() bool { return stat(script.Process.Pid)[0] == "S" })

	key := keys[s.signal]
	switch {
	case s.to != toJob:
		require.NoError(t, syscall.Kill(pidOf(s.to), s.signal))
	case s.terminal && key != "":
		_, err := keyboard.WriteString(key)
		require.NoError(t, err)
	default:
		require.NoError(t, syscall.Kill(-script.Process.Pid, s.signal))
	}

	switch { // these commands survive the signal
	case s.command == reloadCommand:
		awaitFile("handled")
		pipe.Close()
	case s.call == detachedCall:
		pipe.Close()
	}

	eventually(t, "the script and the wrapper end", func() bool { return gone(script.Process.Pid) && gone(pidOf(toWrapper)) })
	if strings.HasPrefix(wrapper, "fencelock") && !gone(pidOf(toCommand)) {
		t.Error("the command has outlived fencelock")
	}

	_ = script.Wait()
	return read("log") + script.ProcessState.String()
}

func TestSignalsActAsUnderFlock(t *testing.T) {
	_, other := startMember(t)
	jobs := 0
	compare := func(t *testing.T, s scenario) {
		want := s.outcome(t, other.endpoint, "flock "+s.flockFlags+" file")
		if want == s.differs {
			t.Errorf("under flock: got %q, want a difference", want)
		}
		want = cmp.Or(s.differs, want)

		jobs++
		name := fmt.Sprint("job", jobs)
		wrappers := []string{"fencelock lock"}
		if s.shell == "bash" && s.terminal { // once shares most of its code with lock
			wrappers = append(wrappers, "fencelock once --trust-exit-code --tick=2026-01-05T00:00:00Z")
		}
		for _, wrapper := range wrappers {
			if got := s.outcome(t, other.endpoint, wrapper+" --ttl=2m "+name+" --"); got != want {
				t.Errorf("under %s: got %q, want %q", wrapper, got, want)
			}
			other.wantFree(name)
		}
	}

	for _, shell := range []string{"bash", "dash"} {
		for _, terminal := range []bool{true, false} {
			for name, s := range scenarios(shell, terminal) {
				t.Run(fmt.Sprintf("%s, terminal %t, %s", shell, terminal, name), func(t *testing.T) { compare(t, s) })
			}
		}
	}
}

// Programs such as fzf exit with 130 although no signal was sent.
func TestExitCode130IsNoInterrupt(t *testing.T) {
	_, other := startMember(t)
	term := startOnTerminal(t, other.endpoint, "sh", "-c", `fencelock lock --ttl=2m x -- sh -c 'exit 130'; echo next $?`)
	term.awaitText("next 130")
	term.awaitExit(0)
}

// The signal comes while fencelock waits for a process that the command has left behind.
func TestInterruptAfterTheCommandHasEnded(t *testing.T) {
	_, other := startMember(t)
	const script = `exec 3<&0; (trap "echo left; read line <&3; exit" TERM; kill -USR1 $$; while :; do sleep 0.05; done) &
		while :; do sleep 0.05; done`
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl=5m", "x", "--", "sh", "-c", `trap "exit 0" USR1; `+script)
	p.awaitLine("left")
	p.signal(syscall.SIGINT)
	p.stdin.Close()
	p.awaitExit(diedOfSIGINT, "left processes behind")
	other.wantFree("x")
}
