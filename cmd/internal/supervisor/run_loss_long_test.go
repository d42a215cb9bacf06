//go:build long && linux

package supervisor_test

import (
	"testing"
	"time"
)

func TestUnreachableClusterTermsThenKills(t *testing.T) {
	_, other := startMember(t)
	p, proxy := throughProxy(t, other, `trap "echo term" TERM; sleep 1000 & echo $$; while :; do sleep 0.01; done`)
	command := p.pid()
	holder := other.wantHeld("x")
	granted := other.nextHolder("x")

	proxy.Stall()
	p.awaitLine("term")
	termed := time.Now()
	eventually(t, "the end of the command", func() bool { return gone(command) }) // fencelock itself takes another second
	if took := time.Since(termed); took < ttl/5/2 {
		t.Errorf("SIGKILL came %v after SIGTERM, want about %v", took, ttl/5)
	}

	select {
	case at := <-granted:
		t.Errorf("the lock of token %v was granted to others at %v, while the command ran", holder.Token, at)
	default:
	}

	p.awaitExit(123, `lock "x": lock lost`, "deadline")
	if at := <-granted; at.IsZero() {
		t.Error("the lock was not freed by its TTL")
	}
}

func TestToldToEndIsLost(t *testing.T) {
	_, other := startMember(t)
	p, proxy := throughProxy(t, other, `trap "echo term; cat; exit 0" TERM; echo ready; while :; do sleep 0.01; done`)
	p.awaitLine("ready")
	t.Run("even if it exits 0", func(t *testing.T) {
		proxy.Stall()
		p.awaitLine("term")
		p.stdin.Close()
		p.awaitExit(123, "considered lost", "the command was terminated")
	})

	p, proxy = throughProxy(t, other, `trap "echo term" TERM; echo ready; while :; do sleep 0.01; done`)
	p.awaitLine("ready")
	t.Run("even if a renewal gets through", func(t *testing.T) {
		proxy.Stall()
		p.awaitLine("term")
		proxy.Pass()
		p.awaitExit(123, "considered lost")
		other.wantFree("x")
	})
}

func TestMembersKilled(t *testing.T) {
	member, other := startMember(t)
	p := startProcess(t, other.endpoint, shell(family())...)
	pids := p.family()
	member.Kill(0)
	p.awaitExit(123, "lock lost")
	wantGone(t, pids)
}
