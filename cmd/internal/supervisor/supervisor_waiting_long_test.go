//go:build long && linux

package supervisor_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/netfault"
)

// If the member is merely too slow to name the holder again when the wait ends, the exit code still says "locked".
func TestWaitEndsWhileTheMemberIsSlow(t *testing.T) {
	_, other := startMember(t)
	other.lock("x")
	link := netfault.New(t, other.endpoint)
	p := startProcess(t, link.Addr(), "fencelock", "lock", "--wait", "8s", "--request-timeout", "30s", "--ttl", "1m", "x", "--", "true")
	eventually(t, "it says that it waits", func() bool { return strings.Contains(p.stderr.String(), "held by tester") })

	link.Stall()
	p.await("the error", p.ended)
	if got := p.cmd.ProcessState.ExitCode(); got != 124 || !strings.Contains(p.stderr.String(), "when the cluster last answered") {
		t.Errorf("got the exit code %d and %q, want 124, and that the holder was not confirmed", got, p.stderr)
	}
}

// If the member has been silent for a whole request timeout, fencelock reports a failure, although the session is still alive.
func TestWaitEndsWhileTheMemberHangs(t *testing.T) {
	_, other := startMember(t)
	other.lock("x")
	link := netfault.New(t, other.endpoint)
	p := startProcess(t, link.Addr(),
		"fencelock", "lock", "--wait", "14s", "--request-timeout", "4s", "--ttl", "1m", "-E", "0", "x", "--", "true")
	eventually(t, "it says that it waits", func() bool { return strings.Contains(p.stderr.String(), "held by tester") })

	link.Stall()
	p.await("the error", p.ended)
	if got := p.cmd.ProcessState.ExitCode(); got != 125 {
		t.Errorf("got the exit code %d and %q, want 125", got, p.stderr)
	}
}
