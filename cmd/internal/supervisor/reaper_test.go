//go:build long && linux

package supervisor_test

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// slack is how late a lease may expire: etcd checks for expired leases twice a second.
// The rest is for a busy machine.
const slack = 5 * time.Second

func TestKilledFencelockTakesTheGroupAlong(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, shell(family())...)
	pids := p.family()
	granted := other.nextHolder("x")

	killed := time.Now()
	p.signal(syscall.SIGKILL)
	for _, pid := range pids {
		eventually(t, "the end of the group", func() bool { return gone(pid) })
	}
	if took := time.Since(killed); took > soon {
		t.Errorf("the group ended after %v", took)
	}

	if at := <-granted; at.IsZero() || at.Sub(killed) > ttl+slack {
		t.Errorf("the lock was free %v after the kill, want at most %v", at.Sub(killed), ttl+slack)
	}
}

// The reaper is not affected by signals for fencelock: "killall -9 fencelock", or signals
// to fencelock's group.
func TestReaperIsOutOfTheWay(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, shell(family())...)
	pids := p.family()
	reaper := p.reaper()

	if got, own := stat(reaper)[2], strconv.Itoa(reaper); got != own {
		t.Errorf("the reaper's group is %v, want its own, %s", got, own)
	}
	name, err := os.ReadFile("/proc/" + strconv.Itoa(reaper) + "/comm")
	if err != nil || strings.Contains(string(name), "fencelock") {
		t.Errorf("the reaper's name is %q (%v), so a kill of fencelock by name ends it too", name, err)
	}

	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT} {
		if err := syscall.Kill(reaper, s); err != nil {
			t.Fatal(err)
		}
	}
	p.signal(syscall.SIGKILL)
	for _, pid := range append(pids, reaper) {
		eventually(t, "the end of the group and the reaper", func() bool { return gone(pid) })
	}
}

// reaper returns the process ID of the reaper.
func (p *process) reaper() int {
	p.t.Helper()
	for _, pid := range running("__reaper") {
		if stat(pid)[1] == strconv.Itoa(p.cmd.Process.Pid) {
			return pid
		}
	}
	p.t.Fatal("there is no reaper")
	return 0
}

// When fencelock has ended, no helper process is left.
func TestNoHelperIsLeft(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, shell("echo ready; cat")...)
	p.awaitLine("ready")
	reaper := p.reaper()

	p.stdin.Close()
	p.awaitExit(0)
	if !gone(reaper) {
		t.Errorf("the reaper, process %d, lives on", reaper)
	}
}

// fencelock is killed at different moments, from before it does anything until after it
// has started the command. The command is never left running.
func TestKilledAtAnyMoment(t *testing.T) {
	_, other := startMember(t)
	const marker = "marked-by-TestKilledAtAnyMoment"
	for i := range 60 {
		name := "x" + strconv.Itoa(i) // so that the test need not wait for the TTL of a dead holder
		p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", ttl.String(), name, "--",
			"sh", "-c", ": "+marker+"; sleep 1000 & sleep 1000")
		<-time.After(time.Duration(i) * time.Millisecond)
		p.signal(syscall.SIGKILL)
		eventually(t, "the end of everything after "+strconv.Itoa(i)+" ms", func() bool { return len(running(marker)) == 0 })
	}
}
