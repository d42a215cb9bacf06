//go:build linux

package supervisor_test

import (
	"crypto/rand"
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"
)

// trapping returns a command that prints the names of the signals it receives, and ends
// on QUIT. It has a child that each of these signals would kill.
func trapping() string {
	return `exec 2>/dev/null # where the shell tells of its killed children
		for s in INT TERM HUP USR1 USR2 WINCH; do trap "echo $s" $s; done
		trap "echo QUIT; exit 5" QUIT
		echo ready
		while :; do sleep 0.01; done`
}

func TestSignalsAreForwarded(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, shell(trapping())...)
	p.awaitLine("ready")

	for _, s := range []struct {
		signal syscall.Signal
		name   string
	}{
		{syscall.SIGINT, "INT"}, {syscall.SIGTERM, "TERM"}, {syscall.SIGHUP, "HUP"},
		{syscall.SIGUSR1, "USR1"}, {syscall.SIGUSR2, "USR2"}, {syscall.SIGWINCH, "WINCH"},
	} {
		p.signal(s.signal)
		p.awaitLine(s.name)
		other.wantLocked("x") // the command is still running, so it keeps its lock
	}

	p.signal(syscall.SIGQUIT)
	p.awaitLine("QUIT")
	p.awaitExit(diedOfSIGINT) // the command has failed after a SIGINT
	other.wantFree("x")
}

func TestSignalReachesTheWholeGroup(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, shell("sleep 1000 & echo $!; sleep 1000 & echo $!; wait")...)
	children := []int{p.pid(), p.pid()}

	p.signal(syscall.SIGTERM)
	p.awaitExit(143)
	for _, child := range children {
		if !gone(child) {
			t.Errorf("child %d lives on", child)
		}
	}
	other.wantFree("x")
}

func TestLockIsFreedAfterTheEnd(t *testing.T) {
	_, other := startMember(t)
	const script = `exec 2>/dev/null; trap "echo trapped; cat; echo cleaned up; exit 9" TERM; echo ready; while :; do sleep 0.01; done`
	p := startProcess(t, other.endpoint, shell(script)...)
	p.awaitLine("ready")

	p.signal(syscall.SIGTERM)
	p.awaitLine("trapped")
	other.wantLocked("x") // it has received SIGTERM, but has not ended yet

	p.stdin.Close()
	p.awaitLine("cleaned up")
	p.awaitExit(9)
	other.wantFree("x")
}

func TestSignalWhileWaiting(t *testing.T) {
	_, other := startMember(t)
	other.lock("x")
	codes := map[syscall.Signal]int{syscall.SIGINT: diedOfSIGINT, syscall.SIGTERM: 143, syscall.SIGHUP: 129, syscall.SIGQUIT: 131}
	for s, code := range codes {
		t.Run(s.String(), func(t *testing.T) {
			p := startProcess(t, other.endpoint, lock("echo", "ran")...)
			eventually(t, "a waiter", func() bool { return len(other.inspect("x").Waiters) == 1 })
			p.signal(s)
			p.awaitExit(code, `lock "x"`)
			if waiters := other.inspect("x").Waiters; len(waiters) > 0 {
				t.Errorf("claims are left: %+v", waiters)
			}
		})
	}
}

// Under nohup, SIGHUP stays ignored, even for the command.
func TestIgnoredSignalStaysIgnored(t *testing.T) {
	_, other := startMember(t)
	const script = `trap "" HUP; exec fencelock lock x -- sh -c 'kill -HUP $$; echo ready; cat'`
	p := startCommand(t, other.endpoint, exec.Command("sh", "-c", script))
	p.awaitLine("ready")
	p.signal(syscall.SIGHUP)
	p.stdin.Close()
	p.awaitExit(0)
}

// SIGTERM is not the only signal after which a command may exit with 0 halfway through its work.
func TestJobIsInterruptedByOtherSignals(t *testing.T) {
	_, other := startMember(t)
	const script = `exec 2>/dev/null; ulimit -c 0; trap "exit 0" INT HUP QUIT; echo ready; while :; do sleep 0.01; done`
	for s, code := range map[syscall.Signal]int{syscall.SIGINT: 130, syscall.SIGHUP: 129, syscall.SIGQUIT: 131} {
		t.Run(s.String(), func(t *testing.T) {
			p := startProcess(t, other.endpoint, "fencelock", "once", s.String(), "--ttl=2m", "--tick=2026-01-05T00:00:00Z", "--",
				"sh", "-c", script)
			p.awaitLine("ready")
			p.signal(s)
			p.awaitExit(code, "the command exited with 0, but a signal")
		})
	}
}

// Whoever stops a whole service may reach the command first, and fencelock only after the command has exited with 0.
func TestJobIsInterruptedByASignalAfterItsExit(t *testing.T) {
	_, other := startMember(t)
	codes := map[syscall.Signal]int{syscall.SIGTERM: 143, syscall.SIGINT: diedOfSIGINT, syscall.SIGHUP: 129, syscall.SIGQUIT: 131}
	for s, code := range codes {
		t.Run(s.String(), func(t *testing.T) {
			p := pauseAfterExit(t, other)
			p.signal(syscall.SIGUSR1) // does not end the wait
			p.signal(s)
			p.signal(syscall.SIGCONT)
			p.awaitExit(code, "the command exited with 0, but a signal")
		})
	}
}

func TestJobThatLosesItsLockAfterItsExitIsNoSuccess(t *testing.T) {
	_, other := startMember(t)
	p := pauseAfterExit(t, other)
	other.revoke(p.cmd.Args[2])
	p.signal(syscall.SIGCONT)
	p.awaitExit(123, "the command succeeded, but this may not have been recorded")
}

// pauseAfterExit runs a job whose command exits with 0, and returns it paused, early in its wait for a signal.
// If a busy machine makes it miss that moment, it tries again.
func pauseAfterExit(t *testing.T, other other) (p *process) {
	t.Helper()
	eventually(t, "a pause soon after the command's exit", func() bool {
		p = startProcess(t, other.endpoint, "fencelock", "once", rand.Text(), "--ttl=2m", "--tick=2026-01-05T00:00:00Z", "--",
			"sh", "-c", "echo $PPID; read line; exit 0")
		reaper := p.pid()

		began := time.Now()
		p.stdin.Close()
		eventually(t, "the reaper ends", func() bool { return gone(reaper) })
		time.Sleep(50 * time.Millisecond) // without a wait, fencelock would have decided by now
		_ = p.cmd.Process.Signal(syscall.SIGSTOP)
		eventually(t, "fencelock stops", func() bool { return stat(p.cmd.Process.Pid)[0] == "T" || gone(p.cmd.Process.Pid) })
		return time.Since(began) < 250*time.Millisecond
	})
	return p
}

// The wait for a late signal takes half a second, so one run that ends sooner shows that there is none.
func TestOnlyAJobThatMayHaveSucceededWaitsForASignal(t *testing.T) {
	_, other := startMember(t)
	const tick = "--tick=2026-01-05T00:00:00Z"
	for _, run := range []struct {
		command []string
		exit    string
	}{
		{[]string{"lock"}, "0"},
		{[]string{"once", tick, "--trust-exit-code"}, "0"},
		{[]string{"once", tick}, "1"},
	} {
		eventually(t, fmt.Sprint(run, " ends without a wait"), func() bool {
			args := slices.Concat([]string{"fencelock"}, run.command, []string{rand.Text(), "--", "sh", "-c"})
			p := startProcess(t, other.endpoint, append(args, "echo $$; read line; exit "+run.exit)...)
			p.pid()

			began := time.Now()
			p.stdin.Close()
			p.await("end", p.ended)
			return time.Since(began) < 500*time.Millisecond
		})
	}
}

// The signal comes while fencelock is terminating what the command has left behind, a second after its success.
func TestLateSignalDoesNotUndoASuccess(t *testing.T) {
	_, other := startMember(t)
	const script = `(trap 'echo $$' TERM; while :; do sleep 0.05; done) 2>/dev/null & exit 0`
	p := startProcess(t, other.endpoint, "fencelock", "once", "job", "--tick=2026-01-05T00:00:00Z", "--grace=1s", "--", "sh", "-c", script)
	p.pid()
	p.signal(syscall.SIGTERM)
	p.awaitExit(0, "left processes behind")
}
