//go:build linux

package supervisor_test

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// While fencelock waits, a terminal shows who holds the lock, in one line that is erased
// at the end.
func TestWaitingOnATerminal(t *testing.T) {
	_, other := startMember(t)
	held := other.lock("x")
	term := startOnTerminal(t, other.endpoint, lock("echo", "ran")...)

	const line = "\rfencelock: waiting for lock \"x\" for " // usually 1s, then 2s
	term.awaitText(line)
	term.awaitText("s: held by tester")
	term.awaitText(line)

	if err := held.Unlock(other.context()); err != nil {
		t.Fatal(err)
	}
	term.awaitText("\r\x1b[Kran")
	term.awaitExit(0)
}

func TestWaitingOfSeveralKinds(t *testing.T) {
	_, other := startMember(t)
	other.lock("y")
	holder := startProcess(t, other.endpoint, "fencelock", "lock", "--limit", "1", "s")
	holder.awaitLine("s")

	for args, want := range map[string]string{
		"x y -- true":         `waiting for locks ["x" "y"] for …s: "y" is held by tester`,
		"--shared y -- true":  `waiting for shared lock "y" for …s: held by tester`,
		"--limit 1 s -- true": `waiting for semaphore "s" for …s: held by `,
	} {
		p := startProcess(t, other.endpoint, append([]string{"fencelock", "lock", "-w", "3s"}, strings.Fields(args)...)...)
		p.await("end", p.ended)

		if got := p.cmd.ProcessState.ExitCode(); got != 124 {
			t.Errorf("%s: exit code %d, want 124: %s", args, got, p.stderr)
		}
		for part := range strings.SplitSeq(want, "…") {
			if !strings.Contains(p.stderr.String(), part) {
				t.Errorf("%s: standard error is %q, want %q in it", args, p.stderr, part)
			}
		}
		if n := strings.Count(p.stderr.String(), "waiting for"); n != 1 {
			t.Errorf("it says %d times that it waits, want once: %q", n, p.stderr)
		}
	}
}

// If standard error is blocked, by Ctrl-S or a full pipe, fencelock still runs the
// command and releases the lock.
func TestStuckStandardError(t *testing.T) {
	_, other := startMember(t)
	held := other.lock("x")
	full, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	defer writer.Close()
	fill(t, writer)

	p := startWithStderr(t, other.endpoint, writer, lock("echo", "ran")...)
	eventually(t, "a waiter", func() bool { return len(other.inspect("x").Waiters) == 1 })
	eventually(t, "a writer that is stuck", func() bool { return blockedOnWrite(p.cmd.Process.Pid) })

	if err := held.Unlock(other.context()); err != nil {
		t.Fatal(err)
	}
	p.awaitLine("ran")
	p.await("end", p.ended)
	if got := p.cmd.ProcessState.ExitCode(); got != 0 {
		t.Errorf("exit code %d, want 0", got)
	}
}

// fill writes to a pipe until it is full.
func fill(t *testing.T, writer *os.File) {
	t.Helper()
	fd := int(writer.Fd()) // blocking from now on, also for processes that inherit it
	if err := syscall.SetNonblock(fd, true); err != nil {
		t.Fatal(err)
	}

	for size := 4096; size > 0; {
		if _, err := syscall.Write(fd, make([]byte, size)); err != nil {
			size /= 2
		}
	}

	if err := syscall.SetNonblock(fd, false); err != nil {
		t.Fatal(err)
	}
}

// blockedOnWrite reports whether a thread of the process is blocked while writing to a
// pipe.
func blockedOnWrite(pid int) bool {
	threads, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
	for _, thread := range threads {
		call, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/task/" + thread.Name() + "/syscall")
		if strings.HasPrefix(string(call), strconv.Itoa(syscall.SYS_WRITE)+" 0x2 ") {
			return true
		}
	}
	return false
}
