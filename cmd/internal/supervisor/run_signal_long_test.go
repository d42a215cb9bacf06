//go:build long && linux

package supervisor_test

import (
	"strconv"
	"syscall"
	"testing"
)

// systemd signals fencelock and then its command. fencelock is paused, so that it may well see the command's exit first.
func TestJobIsStoppedTogetherWithItsCommand(t *testing.T) {
	_, other := startMember(t)
	const script = `trap "exit 0" TERM; echo $$; read line`
	for range 20 {
		p := startProcess(t, other.endpoint, "fencelock", "once", "job", "--tick=2026-01-05T00:00:00Z", "--", "sh", "-c", script)
		pid := p.pid()

		p.signal(syscall.SIGSTOP)
		eventually(t, "fencelock stops", func() bool { return stat(p.cmd.Process.Pid)[0] == "T" })
		p.signal(syscall.SIGTERM)
		eventually(t, "the command ends", func() bool {
			_ = syscall.Kill(pid, syscall.SIGTERM) // the shell can miss one that comes just before it reads
			return gone(pid)
		})

		p.signal(syscall.SIGCONT)
		p.awaitExit(128+int(syscall.SIGTERM), "interrupted")
	}
}

// The same happens to "lock", which does not wait for late signals, and whose command has a step in another process group.
func TestStepIsStoppedTogetherWithItsCommand(t *testing.T) {
	_, other := startMember(t)
	const script = `trap "exit 0" TERM; setsid sh -c 'echo $PPID; echo $$; exec sleep 1000' 2>&- & read line`
	var steps []int
	var locks []*process
	for i := range 8 {
		p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl=2m", strconv.Itoa(i), "--", "sh", "-c", script)
		pid := p.pid()
		steps = append(steps, p.pid())
		locks = append(locks, p)

		p.signal(syscall.SIGSTOP)
		eventually(t, "fencelock stops", func() bool { return stat(p.cmd.Process.Pid)[0] == "T" })
		p.signal(syscall.SIGTERM)
		eventually(t, "the command ends", func() bool {
			_ = syscall.Kill(pid, syscall.SIGTERM)
			return gone(pid)
		})
		p.signal(syscall.SIGCONT)
	}

	for i, p := range locks {
		p.await("end", p.ended)
		if !gone(steps[i]) {
			t.Errorf("step %d has outlived its lock", steps[i])
			_ = syscall.Kill(steps[i], syscall.SIGKILL)
		}
	}
}
