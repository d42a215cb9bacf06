package adaptertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
)

// crashVariable tells a test binary that it is the process to be killed.
const crashVariable = "ADAPTERTEST_CRASH"

const (
	killedAt  = "killed before step: " // printed by a process before it dies
	maxKills  = 100                    // far more steps than any operation has
	workFails = 3                      // exit code of a process whose operation was refused
)

// These are the tokens of a crash test: the one that wrote the old value, one in between,
// and the one whose holder dies.
const (
	oldToken     fencing.Token = 10
	betweenToken fencing.Token = 15
	newToken     fencing.Token = 20
)

// CrashHarness describes an adapter that works inside the user's process.
type CrashHarness struct {
	// Open opens the resource in the directory dir, as its last user left it. The adapter
	// calls step before each step of an operation that changes anything.
	Open func(t testing.TB, dir string, step func(name string)) fencingtest.Resource
}

// Crash kills a process with SIGKILL before each step of each kind of operation, on a
// resource that was never used and on one with data. Afterwards, the resource must have
// the old value or the new one, never the new value behind the old fence, and never a
// lower fence, and the next holder must be able to continue.
//
// The process runs the test binary again, so a test or subtest can call Crash only once,
// and must do the same things before the call every time.
func Crash(t *testing.T, h CrashHarness) {
	t.Helper()
	if text := os.Getenv(crashVariable); text != "" {
		h.die(t, text)
	}

	for _, kind := range []fencingtest.Kind{fencingtest.Read, fencingtest.Write, fencingtest.Delete, fencingtest.Advance} {
		for _, used := range []bool{false, true} {
			crash{TB: t, harness: h, kind: kind, used: used}.killAtEachStep()
		}
	}
}

// crash is one kind of operation, killed before each of its steps.
type crash struct {
	testing.TB
	harness CrashHarness
	kind    fencingtest.Kind
	used    bool // whether the old token has written a value
}

func (c crash) killAtEachStep() {
	c.Helper()
	var steps []string
	for {
		dir := c.TempDir()
		if c.used {
			c.write(c.open(dir), oldToken, "old")
		}

		step, killed := c.process(dir, len(steps)+1)
		c.inspect(dir, step, !killed)
		if !killed {
			break
		}

		steps = append(steps, step)
		if len(steps) > maxKills {
			c.Fatalf("%v: more than %d steps", c.kind, maxKills)
		}
	}

	if len(steps) == 0 {
		c.Errorf("%v (used before: %v): no step was ever called, so none was tested", c.kind, c.used)
	}
	c.Logf("%v (used before: %v): killed before %s", c.kind, c.used, strings.Join(steps, ", "))
}

func (c crash) open(dir string) fencingtest.Resource { return c.harness.Open(c, dir, func(string) {}) }

// do performs an operation as the holder of token.
func do(t testing.TB, r fencingtest.Resource, token fencing.Token, kind fencingtest.Kind, value string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), opTimeout)
	defer cancel()

	seq := fencing.Sequencer{Lock: guard, Token: token}
	return r.Do(ctx, fencingtest.Op{Kind: kind, Guard: guard, Key: "balance", Value: value, Sequencer: seq})
}

func (c crash) write(r fencingtest.Resource, token fencing.Token, value string) {
	c.Helper()
	if _, err := do(c, r, token, fencingtest.Write, value); err != nil {
		c.Errorf("write with token %v: got %v, want it admitted", token, err)
	}
}

// process runs the operation in another process, which dies before the n-th step. It
// returns that step's name, or reports that the process reached the end of the operation.
func (c crash) process(dir string, n int) (step string, killed bool) {
	c.Helper()

	segments := strings.Split(c.Name(), "/")
	for i, segment := range segments {
		segments[i] = "^" + regexp.QuoteMeta(segment) + "$"
	}
	child := exec.CommandContext(c.Context(), os.Args[0], "-test.run="+strings.Join(segments, "/"), "-test.count=1")
	child.Env = append(child.Environ(), fmt.Sprintf("%s=%d %d %q", crashVariable, c.kind, n, dir),
		"GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE")) // otherwise, -race delays the exit of each process by a second

	out, err := child.CombinedOutput()
	_, step, killed = strings.Cut(string(out), killedAt)
	if err != nil && !killed {
		c.Fatalf("%v: the process that was to be killed before step %d failed: %v\n%s", c.kind, n, err, out)
	}
	return strings.TrimSpace(step), killed
}

// die runs in the child process that crash.process starts.
func (h CrashHarness) die(t testing.TB, text string) {
	var kind fencingtest.Kind
	var fatal, n int
	var dir string
	if _, err := fmt.Sscanf(text, "%d %d %q", &kind, &fatal, &dir); err != nil {
		t.Fatalf("%s=%q: %v", crashVariable, text, err)
	}

	r := h.Open(t, dir, func(name string) {
		n++
		if n == fatal {
			fmt.Println(killedAt + name)
			self, _ := os.FindProcess(os.Getpid())
			_ = self.Kill()
			<-time.After(time.Minute) // the process is killed before this ends
		}
	})

	if _, err := do(t, r, newToken, kind, "new"); err != nil {
		fmt.Println(err)
		os.Exit(workFails)
	}
	os.Exit(0)
}

// inspect checks what a dead process has left behind. done reports whether it had reached
// the end of its operation.
func (c crash) inspect(dir, step string, done bool) {
	c.Helper()
	when := fmt.Sprintf("%v (used before: %v), killed before %q", c.kind, c.used, step)
	if done {
		when = fmt.Sprintf("%v (used before: %v), not killed", c.kind, c.used)
	}
	r := c.open(dir)
	before, after := c.values()

	if c.used {
		if _, err := do(c, r, oldToken-1, fencingtest.Advance, ""); !errors.Is(err, fencing.ErrStale) {
			c.Errorf("%s: the fence fell: token %v: got %v, want ErrStale", when, oldToken-1, err)
		}
	}

	value, err := do(c, r, betweenToken, fencingtest.Read, "")
	allowed := []string{before}
	var stale *fencing.StaleError
	if errors.As(err, &stale) && stale.Highest == newToken {
		allowed = append(allowed, after)
		value, err = do(c, r, newToken, fencingtest.Read, "")
	} else if done {
		c.Errorf("%s: the fence is not at %v: token %v got %q, %v", when, newToken, betweenToken, value, err)
	}
	if done {
		allowed = []string{after}
	}
	if err != nil || !slices.Contains(allowed, value) {
		c.Errorf("%s: the fence refused token %v: %v; then got value %q, %v, want one of %q",
			when, betweenToken, stale != nil, value, err, allowed)
	}

	c.write(r, newToken, "again")
	if got, err := do(c, r, newToken, fencingtest.Read, ""); got != "again" || err != nil {
		c.Errorf("%s: after another write: got %q, %v, want %q", when, got, err, "again")
	}
}

// values returns the key's value before and after the operation.
func (c crash) values() (before, after string) {
	if c.used {
		before = "old"
	}
	return before, map[fencingtest.Kind]string{fencingtest.Write: "new", fencingtest.Read: before, fencingtest.Advance: before}[c.kind]
}
