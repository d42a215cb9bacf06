//go:build unix

package locks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// start is like once, for a command that is run without a shell.
func (c cron) start(tick, command string, flags ...string) *clitest.Process {
	c.t.Helper()
	args := append([]string{"once", "job", "--ttl", "5m", "--trust-exit-code", "--tick", tick}, flags...)
	return clitest.Start(c.t, c.Endpoint(0), append(args, "--", command)...)
}

func TestOnceRecordsAFailedStart(t *testing.T) {
	t.Parallel()
	c, dir := newCron(t), t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), mode))
		return filepath.Join(dir, name)
	}
	caller := clitest.At(c.Endpoints()...)

	tick := require.Must(time.Parse(time.RFC3339, monday))(t)
	for i, test := range []struct {
		command, reason string
		code            int
	}{
		{dir + "/gone", "there is no file", exitNoSuchCommand},
		{dir + "/gone/script", "there is no file", exitNoSuchCommand},
		{"no-such-command", "is not in PATH", exitNoSuchCommand},
		{file("plain", "true\n", 0o600), "try chmod +x", exitNotExecutable},
		{file("windows", "#!/bin/sh\r\n", 0o700), "check the interpreter", exitNoSuchCommand},
		{file("foreign", "\x7fELF\n", 0o700), "exec format error", exitNotExecutable},
	} {
		at := tick.AddDate(0, 0, i).Format(time.RFC3339)
		flags := []string{"--at-most-once=true"}
		if i == 1 {
			flags = nil
		}

		c.start(at, test.command, flags...).Wait(test.code, test.reason)
		if got := caller.Run("jobs").Stdout; !strings.Contains(got, at+"   failed") || !strings.Contains(got, test.reason) {
			t.Errorf("%s: got %s, want a failed run of %s with %q", test.command, got, at, test.reason)
		}
		c.start(at, "true", "--at-most-once").Wait(app.ExitOK)
		if run := clitest.Inspect(t, c.client, "job").LastRun; run.Outcome != keys.Succeeded || run.Tick.Format(time.RFC3339) != at {
			t.Errorf("%s: got %+v, want another host to have run %s", test.command, run, at)
		}
	}
	awaitHistory(t, caller, `failed: "nothing was run: command not found: there is no file`, "job", "--event", "ran")
}

// The host still reports its missing command.
func TestFailedStartKeepsTheOutcomeOfARun(t *testing.T) {
	t.Parallel()
	c := newCron(t)

	c.start(monday, "false").Wait(1)
	c.start(monday, "no-such-command").Wait(exitNoSuchCommand, "is not in PATH")
	c.start(monday, "true", "--at-most-once").Wait(exitNotRetried, "exit code 1")

	c.start(tuesday, "true").Wait(app.ExitOK)
	c.start(tuesday, "no-such-command", "--quiet").Wait(exitNoSuchCommand, "is not in PATH")
	c.wantOutcome(keys.Succeeded)

	clitest.Start(t, clitest.DeadEndpoint, "once", "job", "--every", "1h", "--try", "--request-timeout", "100ms", "--", "no-such-command").
		Wait(exitNoSuchCommand, "is not in PATH", "may not have been recorded")
}

// A host holds the lock to record a failed start, and dies before it has finished.
func TestFailedStartHoldsUpNoOtherHost(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	ctx := clitest.Context(t)
	broken := require.Must(c.client.Acquire(ctx, "job", client.Options{Labels: map[string]string{cannotRunLabel: "true"}}))(t)
	due := job.Job{Name: "job", Tick: require.Must(time.Parse(time.RFC3339, monday))(t), AtMostOnce: true, CannotRun: true}
	require.Must(job.Start(ctx, broken.KV(), due, "broken"))(t)

	healthy := c.start(monday, "true", "--at-most-once", "--try")
	require.Eventually(t, clitest.Timeout, 10*time.Millisecond, "the other host tries the lock", func() bool {
		return strings.Contains(healthy.Stderr.String(), "trying again")
	})
	require.NoError(t, broken.Unlock(ctx))
	healthy.Wait(app.ExitOK)
	c.wantOutcome(keys.Succeeded)
}

// A host with --try waits only for claims that carry the label.
func TestClaimWarnsOfAMissingInterpreter(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	holder := require.Must(c.client.Acquire(clitest.Context(t), "job", client.Options{}))(t)

	var hosts []*clitest.Process
	for i, test := range []struct{ text, want string }{
		{"#!/no/such/python -u\n", "true"},
		{"#!/bin/sh\r\n", "true"},
		{"#! /bin/sh\t-e\n", ""},
		{"true\n", ""},
	} {
		script := filepath.Join(t.TempDir(), "script")
		require.NoError(t, os.WriteFile(script, []byte(test.text), 0o700))
		hosts = append(hosts, c.start(monday, script))

		var waiters []keys.Claim
		require.Eventually(t, clitest.Timeout, 10*time.Millisecond, "the host waits for the lock", func() bool {
			waiters = clitest.Inspect(t, c.client, "job").Waiters
			return len(waiters) > i
		})
		if got := waiters[i].Labels[cannotRunLabel]; got != test.want {
			t.Errorf("%q: got the label %q, want %q", test.text, got, test.want)
		}
	}

	require.NoError(t, holder.Unlock(clitest.Context(t)))
	for i, code := range []int{exitNoSuchCommand, exitNoSuchCommand, app.ExitOK, app.ExitOK} {
		hosts[i].Wait(code)
	}
}
