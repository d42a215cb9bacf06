//go:build long && linux

package supervisor_test

import (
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
