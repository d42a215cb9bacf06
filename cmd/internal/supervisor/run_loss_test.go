//go:build linux

package supervisor_test

import (
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

// family prints the process IDs of a shell, its child, and its grandchild, which ignore
// all signals that can be ignored.
func family() string {
	const deaf = `trap "" TERM INT HUP QUIT; `
	return deaf + `echo $$; sh -c '` + deaf + `echo $$; (` + deaf + `sleep 1000) & echo $!; wait' & wait`
}

func (p *process) family() []int { return []int{p.pid(), p.pid(), p.pid()} }

// soon is how long an immediate kill may take on a busy machine. Nothing else would end
// the processes in that time.
const soon = 20 * time.Second

func wantGone(t *testing.T, pids []int) {
	t.Helper()
	for i, pid := range pids {
		if !gone(pid) {
			t.Errorf("process %d (%d of the group) lives on", pid, i)
		}
	}
}

// With a TTL of a minute, only the revocation itself can have ended the group.
func TestRevokedOrBrokenKillsAtOnce(t *testing.T) {
	_, other := startMember(t)
	for how, takeAway := range map[string]func(string){"revoked": other.revoke, "broken": other.breakLock} {
		t.Run(how, func(t *testing.T) {
			p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", "1m", "x", "--", "sh", "-c", family())
			pids := p.family()

			began := time.Now()
			takeAway("x")
			p.awaitExit(123, `lock "x": lock lost`, how)
			if took := time.Since(began); took > soon {
				t.Errorf("the command ended after %v, want it at once", took)
			}
			wantGone(t, pids)
		})
	}
}

// nextHolder waits for the lock, and returns a channel with the time at which it was
// granted.
func (o other) nextHolder(name string) <-chan time.Time {
	granted := make(chan time.Time, 1)
	ctx := o.context()
	go func() {
		if _, err := o.Lock(ctx, name); err == nil {
			granted <- time.Now()
		}
		close(granted)
	}()
	eventually(o.t, "a waiter", func() bool { return len(o.inspect(name).Waiters) == 1 })
	return granted
}

// throughProxy starts fencelock behind a proxy that can drop its packets.
func throughProxy(t *testing.T, o other, script string) (*process, *netfault.Proxy) {
	t.Helper()
	proxy := netfault.New(t, o.endpoint)
	return startProcess(t, proxy.Addr(), shell(script)...), proxy
}

// The command is dead before the next holder gets the lock, not only before fencelock
// ends.
func TestDeadBeforeTheNextHolder(t *testing.T) {
	_, other := startMember(t)
	p, proxy := throughProxy(t, other, family())
	pids := p.family()
	granted := other.nextHolder("x")

	proxy.Stall()
	if at := <-granted; at.IsZero() {
		t.Fatal("the lock was not freed by its TTL")
	}
	wantGone(t, pids)
	p.awaitExit(123, "lock lost")
}

// The lock is not released early: even if it is lost, the lease is revoked only after the
// command has ended.
func TestSessionOutlivesTheCommand(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", "1m", "x", "--", "sh", "-c", family())
	pids := p.family()
	lease := other.wantHeld("x").Lease

	other.breakLock("x")
	for leaseEnded := false; !leaseEnded; {
		leases, err := other.Etcd().Leases(other.context())
		if err != nil {
			t.Fatal(err)
		}
		leaseEnded = true
		for _, l := range leases.Leases {
			leaseEnded = leaseEnded && int64(l.ID) != lease
		}
	}

	wantGone(t, pids)
	p.awaitExit(123, "lock lost")
}

// fencelock is stopped for longer than its TTL, while the command continues to run. One process has a single lock, and
// one has several. They are stopped together, so that the test waits for one TTL.
func TestPausedPastTheTTL(t *testing.T) {
	_, other := startMember(t)
	pids := map[*process][]int{}
	for _, names := range [][]string{{"x"}, {"z", "y"}} {
		args := slices.Concat([]string{"lock", "--ttl", ttl.String()}, names, []string{"--", "sh", "-c", family()})
		cmd := exec.Command("fencelock", args...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // otherwise it wakes when the test's group is orphaned
		p := startCommand(t, other.endpoint, cmd)
		pids[p] = p.family()
		p.signal(syscall.SIGSTOP)
	}

	next, err := other.AcquireAll(other.context(), []string{"x", "y", "z"}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}

	for p, family := range pids {
		if gone(family[0]) {
			t.Error("the command has ended before fencelock woke: who did that?")
		}

		woken := time.Now()
		p.signal(syscall.SIGCONT)
		p.awaitExit(123, "lock lost")
		if took := time.Since(woken); took > soon {
			t.Errorf("the command ended %v after fencelock woke", took)
		}
		wantGone(t, family)
	}
	if err := next.Err(); err != nil {
		t.Errorf("the next holder's locks: %v", err)
	}
}

// If a command ends while no member answers, its exit code is kept.
func TestUncertainUnlock(t *testing.T) {
	_, other := startMember(t)
	proxy := netfault.New(t, other.endpoint)
	p := startProcess(t, proxy.Addr(), "fencelock", "lock", "--ttl", "1m", "--request-timeout", "1s", "x", "--",
		"sh", "-c", "echo ready; cat; exit 4")
	p.awaitLine("ready")

	proxy.Stall()
	p.stdin.Close()
	p.awaitExit(4, `release lock "x"`, "outcome unknown", "while the cluster has a majority")
}

// The lock is lost right before the command ends, and fencelock has not noticed it yet.
func TestLostRightBeforeTheEnd(t *testing.T) {
	_, other := startMember(t)
	proxy := netfault.New(t, other.endpoint)
	p := startProcess(t, proxy.Addr(), "fencelock", "lock", "--ttl", "1m", "x", "--", "sh", "-c", "echo ready; cat")
	p.awaitLine("ready")

	proxy.StallReplies()
	other.breakLock("x")
	p.stdin.Close()
	proxy.Pass()
	p.awaitExit(123, "lock lost")
}
