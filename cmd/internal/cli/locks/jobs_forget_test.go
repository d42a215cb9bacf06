//go:build long && unix

package locks

import (
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestForgetAJob(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	cli := clitest.At(c.Endpoint(0))
	cli.Run("jobs", "forget", "job").Want(t, app.ExitNotFound, "lists the names")
	cli.Run("jobs", "forget", "a//b").Want(t, app.ExitUsage, "invalid name")

	runner := c.once(monday, untilTerm, "--trust-exit-code")
	runner.Line()
	cli.Run("jobs", "forget", "job").Want(t, app.ExitFailure, "when its run has ended")
	runner.Stop(syscall.SIGTERM, app.ExitOK)

	seen, code := clitest.OnTerminal(t, c.Endpoint(0), "n\n", nil, "jobs", "forget", "job")
	if code != app.ExitFailure || !strings.Contains(seen, "its last tick can run again") {
		t.Errorf("without a confirmation: got exit code %d and %q, want a failure after a warning", code, seen)
	}
	c.wantOutcome(keys.Succeeded)

	cli.Run("jobs", "forget", "job").Want(t, app.ExitOK)
	cli.Run("jobs", "-o", "json").Prints(t, "[]\n")
	c.once(monday, "exit 7").Wait(7) // as the warning says
}

func TestForgetAnInvalidJob(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	_, err := c.Client(t).Put(clitest.Context(t), "fencelock/kv/job/@/@run", "garbage")
	require.NoError(t, err)

	c.once(monday, mustNotRun).Wait(exitLockFailure, "fencelock jobs forget job")
	clitest.At(c.Endpoint(0)).Run("jobs", "forget", "job").Want(t, app.ExitOK)
	c.once(monday, "true").Wait(app.ExitOK)
}
