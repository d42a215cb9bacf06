//go:build long && unix

package locks

import (
	"io"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestOnceAfterAKill(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	runner := c.once(monday, untilTerm)
	runner.Line()
	c.once(monday, mustNotRun, "--try").Wait(exitLocked)
	waiter := c.once(monday, "echo takes over")
	c.awaitWaiters(1)

	runner.Stop(syscall.SIGKILL, -1)
	c.expireHolder()
	waiter.Line()
	waiter.Wait(app.ExitOK)
	c.wantOutcome(keys.Succeeded)

	runner = c.once(tuesday, untilTerm, "--at-most-once")
	runner.Line()
	waiter = c.once(tuesday, mustNotRun, "--at-most-once")
	c.awaitWaiters(1)

	runner.Stop(syscall.SIGKILL, -1)
	c.expireHolder()
	waiter.Wait(exitNotRetried, "and was interrupted")
}

// The command ends while the member is down, for longer than a request may take.
func TestOnceRecordsThroughAnOutage(t *testing.T) {
	t.Parallel()
	c := newCron(t)
	const requestTimeout = 3 * time.Second
	runner := c.once(monday, "trap 'exit 0' USR1; "+untilTerm, "--request-timeout", requestTimeout.String())
	runner.Line()

	c.Kill(0)
	require.NoError(t, runner.Cmd.Process.Signal(syscall.SIGUSR1))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, runner.Stdout)
	}()
	select {
	case <-ended:
		t.Error("the runner has given up while its lock lasts")
	case <-time.After(3 * requestTimeout): // enough for an attempt and a release
	}

	c.Restart(0)
	<-ended
	runner.Wait(app.ExitOK)
	c.wantOutcome(keys.Succeeded)
}
