//go:build linux

package supervisor_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// awaitWaiter waits until a lock has one waiter.
func (o other) awaitWaiter(name string) {
	o.t.Helper()
	eventually(o.t, "a waiter for "+name, func() bool { return len(o.inspect(name).Waiters) == 1 })
}

// awaitMessage waits until standard error contains text.
func (p *process) awaitMessage(text string) {
	p.t.Helper()
	eventually(p.t, "the message "+text, func() bool { return strings.Contains(p.stderr.String(), text) })
}

// A nested command gets only the variables of the innermost locks.
func TestVariablesOfNestedSets(t *testing.T) {
	_, other := startMember(t)
	script := outputs + "fencelock kv put a k v; cat"

	p := startProcess(t, other.endpoint, "fencelock", "lock", "x", "--", "fencelock", "lock", "a", "b", "--", "sh", "-c", script)
	got := p.line()
	if want := fmt.Sprintf("- - - a#%v b#%v", other.wantHeld("a").Token, other.wantHeld("b").Token); got != want {
		t.Errorf("a set inside a lock got %q, want %q", got, want)
	}
	p.stdin.Close()
	p.awaitExit(0)

	p = startProcess(t, other.endpoint, "fencelock", "lock", "x", "y", "--", "fencelock", "lock", "a", "--", "sh", "-c", script)
	got = p.line()
	if want := fmt.Sprintf("a %v a#%[1]v -", other.wantHeld("a").Token); got != want {
		t.Errorf("a lock inside a set got %q, want %q", got, want)
	}
	p.stdin.Close()
	p.awaitExit(0)
}

func TestSetIsPrintedWithoutAToken(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--no-command", "y", "x", "-o", "json")
	got := p.line()

	const format = `{"mode":"exclusive","locks":[{"name":"y","sequencer":"y#%v"},{"name":"x","sequencer":"x#%v"}],`
	if want := fmt.Sprintf(format, other.wantHeld("y").Token, other.wantHeld("x").Token); !strings.HasPrefix(got, want) {
		t.Errorf("printed %s, want it to begin with %s", got, want)
	}
}

// If one lock is taken away, the command is killed although it ignores SIGTERM, and the message names that lock.
func TestOneOfSeveralLocksIsLost(t *testing.T) {
	for _, c := range []struct {
		lost, kept string
		recorded   bool
		want       string
	}{
		{"x", "y", true, "was broken by"},
		{"y", "x", true, "was broken by"},
		{"y", "x", false, "is gone"},
	} {
		t.Run(c.lost+" "+c.want, func(t *testing.T) {
			_, other := startMember(t)
			script := "trap '' TERM; echo $$; cat"
			p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", "10m", "x", "y", "--", "sh", "-c", script)
			command := p.pid()

			if c.recorded {
				require.NoError(t, other.Break(other.context(), other.wantHeld(c.lost), "a test"))
			} else {
				other.breakLock(c.lost)
			}
			other.lock(c.kept)
			if !gone(command) {
				t.Errorf("%q was released while the command was running", c.kept)
			}
			p.awaitExit(123, fmt.Sprintf("fencelock: lock %q: ", c.lost), c.want)
		})
	}
}

func TestSessionOfSeveralLocksIsLost(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, "fencelock", "lock", "x", "y", "--", "sh", "-c", "echo ready; cat")
	p.awaitLine("ready")
	other.revoke("y")
	p.awaitExit(123, `fencelock: locks ["x" "y"]: `)
}

// The command has x, and is waiting for y. Whatever ends that wait, the command does not run, and no claim is left.
func TestFaultsBetweenTwoLocks(t *testing.T) {
	for _, c := range []struct {
		name, wait string
		fault      func(other, *process)
		code       int
		want       string
	}{
		{"a signal", "1m", func(_ other, p *process) { p.signal(syscall.SIGTERM) }, 143, "interrupted by a signal"},
		{"the timeout", "4s", func(other, *process) {}, 124, `lock "y" is held by tester`},
		{"the first claim is deleted", "1m", func(o other, _ *process) { o.breakLock("x") }, 125, `lock "x"`},
		{"the session is revoked", "1m", func(o other, _ *process) { o.revoke("x") }, 125, "lost"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, other := startMember(t)
			held := other.lock("y")
			p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", "10m", "-w", c.wait, "y", "x", "--", "echo", "ran")
			other.awaitWaiter("y")
			other.wantHeld("x")

			c.fault(other, p)
			p.awaitExit(c.code, c.want)
			if line, err := p.stdout.next(); err == nil {
				t.Errorf("the command has printed %q, want it not to run", line)
			}
			require.NoError(t, held.Unlock(other.context()))
			other.wantFree("x")
			other.wantFree("y")
		})
	}
}

// The message follows the wait from lock to lock. Limits do not run meanwhile.
func TestWaitingForOneLockAfterAnother(t *testing.T) {
	_, other := startMember(t)
	x, y, z := other.lock("x"), other.lock("y"), other.lock("z")
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--max-duration", "2s", "z", "y", "x", "w", "--", "true")

	p.awaitMessage(`"x" is held by tester`)
	if strings.Contains(p.stderr.String(), `"z" is held`) {
		t.Errorf("standard error is %q before the command has asked for z", p.stderr)
	}
	require.NoError(t, x.Unlock(other.context()))
	p.awaitMessage(`"y" is held by tester`)
	require.NoError(t, y.Unlock(other.context()))
	p.awaitMessage(`"z" is held by tester`) // each message takes a second, so w has been held for longer than the limit
	require.NoError(t, z.Unlock(other.context()))
	p.awaitExit(0, "waiting for")
}

// A set has a, and waits for b. Nested commands, each with a session of its own, have b and x, and wait for another lock.
func TestInspectFollowsNestedCommands(t *testing.T) {
	for inner, want := range map[string][]string{"a": {"inner", "set"}, "b": {"inner"}, "unrelated": {}} {
		t.Run(inner, func(t *testing.T) {
			_, other := startMember(t)
			other.lock("unrelated")
			script := "echo ready; read _; fencelock lock --owner inner " + inner + " -- true"
			nester := startProcess(t, other.endpoint, "fencelock", "lock", "b", "--", "fencelock", "lock", "x", "--", "sh", "-c", script)
			nester.awaitLine("ready")
			startProcess(t, other.endpoint, "fencelock", "lock", "--owner", "set", "a", "b", "--", "true")
			other.awaitWaiter("b")
			nester.stdin.Close()
			eventually(t, "the inner command's claim", func() bool {
				waiters := other.inspect(inner).Waiters
				return len(waiters) > 0 && waiters[len(waiters)-1].Owner == "inner"
			})

			var report struct{ Deadlock, Findings []string }
			inspect := startProcess(t, other.endpoint, "fencelock", "inspect", "b", "-o", "json")
			require.NoError(t, json.NewDecoder(inspect.stdout.reader).Decode(&report))

			wait := "inner, nested inside the lock b, is waiting for " + inner
			if !slices.Equal(report.Deadlock, want) || !strings.Contains(fmt.Sprint(report.Findings), wait) {
				t.Errorf("got the deadlock %q and the findings %q, want %q and %q", report.Deadlock, report.Findings, want, wait)
			}
		})
	}
}
