package locks

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/config"
)

// These are the exit codes that lock and once use, besides those of the command; 128+n is
// signal n.
const (
	exitSuperseded    = 121 // once: a later tick has started
	exitNotRetried    = 122 // once: the tick has failed or was interrupted, and runs at most once
	exitLost          = 123 // the lock was lost before the command ended, whatever the command's own exit code
	exitLocked        = 124 // the lock is held; -E changes this code
	exitLockFailure   = 125 // fencelock itself failed, including wrong usage
	exitNotExecutable = 126
	exitNoSuchCommand = 127
)

// NewLockCommand returns "fencelock lock".
func NewLockCommand(a *app.App) *cobra.Command {
	o := &lockOptions{conflictCode: exitLocked}
	cmd := &cobra.Command{
		Use:         "lock NAME... [-- COMMAND [ARGUMENT]...]",
		Short:       "Run a command while holding a lock",
		Long:        lockHelp,
		Example:     lockExample,
		Annotations: map[string]string{app.FailureCodeAnnotation: strconv.Itoa(exitLockFailure)},
		RunE: func(cmd *cobra.Command, args []string) error {
			names, command, err := o.split(cmd, args)
			if err != nil {
				return err
			}
			p, err := o.plan(a, cmd, names, command)
			if err != nil {
				return err
			}
			return runLock(cmd.Context(), a, p)
		},
	}
	flags := cmd.Flags()
	o.addFlags(flags)
	flags.BoolVarP(&o.shared, "shared", "s", false, "share the lock with others that use --shared")
	flags.Var(&app.IntValue{To: &o.limit, Min: 1, Max: client.MaxLimit}, "limit", "take one of the N permits of the semaphore NAME")
	flags.BoolVar(&o.anyOne, "any", false, "take any one of the locks that is free, and name it in FENCELOCK_LOCK")
	flags.BoolVar(&o.noCommand, "no-command", false, "all arguments are names of locks; hold them until standard input ends")
	return cmd
}

// addFlags adds the flags that lock and once have in common.
func (o *lockOptions) addFlags(flags *pflag.FlagSet) {
	config.AddFlags(flags, "client.ttl", "client.owner")
	flags.VarP(&app.DurationValue{To: &o.wait}, "wait", "w",
		"how long to wait for the lock, such as 30s or 5m (default: as long as it takes)")
	flags.BoolVarP(&o.try, "try", "n", false, "do not wait")
	flags.StringArrayVar(&o.labels, "label", nil, "KEY=VALUE to show with the lock; may be repeated")
	flags.Var(&app.DurationValue{To: &o.grace}, "grace",
		"time between SIGTERM and SIGKILL if the lock is being lost, at most a third of the TTL (default a fifth)")
	flags.Var(&app.DurationValue{To: &o.limits.MaxSilence}, "max-silence",
		"kill the command and give up the lock after this long without output, at least 1s (default: no limit)")
	flags.Var(&app.DurationValue{To: &o.limits.MaxDuration}, "max-duration",
		"kill the command and give up the lock after holding it this long, at least 1s (default: no limit)")
	flags.VarP(&app.IntValue{To: &o.conflictCode, Max: 255}, "conflict-exit-code", "E", "exit code if somebody else holds the lock")
}

// runLock acquires the lock, runs the command or waits in its place, and releases the lock.
func runLock(ctx context.Context, a *app.App, p *lockPlan) error {
	stopProbing := a.ReportRefused(ctx)
	defer stopProbing()
	c, err := p.newClient(a)
	if err != nil {
		return err
	}
	defer c.Close() // if it fails, the session expires after its TTL

	// Signals are collected from before the wait until after the release, so that none is missed.
	signals := notifySignals()
	defer signal.Stop(signals)

	h, err := acquireInterruptibly(ctx, a, c, p, signals)
	stopProbing()
	switch {
	case errors.Is(err, client.ErrLocked):
		return &app.ExitError{Code: p.conflictCode, Err: err}
	case err != nil:
		return err
	case p.job != nil:
		return h.runJob(a, signals)
	case p.command == nil:
		return h.keep(a, signals)
	}
	return h.runCommand(a, signals)
}

// notifySignals subscribes to the signals that are forwarded to a command. Ignored ones stay ignored, such as SIGHUP under nohup.
func notifySignals() chan os.Signal {
	signals := make(chan os.Signal, 32)
	for _, s := range supervisor.Forwarded() {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	return signals
}

const lockHelp = `Run a command while holding a lock.

Waits for the lock, runs COMMAND, releases the lock and exits with the exit code of
COMMAND. COMMAND gets these environment variables:

  FENCELOCK_LOCK         the lock's name
  FENCELOCK_TOKEN        its fencing token, higher than every earlier holder's
  FENCELOCK_SEQUENCER    both as NAME#TOKEN, for "fencelock kv" and other fences

Endpoints, namespace and TLS files are passed on as FENCELOCK_CLIENT_ENDPOINTS and so on,
or as FENCELOCK_CONFIG if they come from a file, so fencelock commands inside COMMAND
reach the same cluster. A password is never added to the environment; --user is passed on
if FENCELOCK_CLIENT_PASSWORD is already set.

Several locks are taken together or not at all, which avoids deadlocks. They share one
token, and COMMAND has FENCELOCK_TOKEN and FENCELOCK_SEQUENCERS, with one sequencer per
line.

With --any, the names are a pool, such as the devices of a test lab. fencelock takes one
that is free, or waits for one to become free, and FENCELOCK_LOCK tells COMMAND which.
Callers queue at a semaphore, NAME.pool-HASH. A holder that has died keeps its place there
until its TTL has passed, even if you break its lock.

With --shared, others that use --shared can hold the lock at the same time. With
--limit N, NAME is a semaphore that N commands can hold at once. Neither has tokens, so
COMMAND only has FENCELOCK_LOCK.

For a cron job that every host starts and only one should run, use "fencelock once".

While it waits, fencelock says on standard error who holds the lock. If the cluster does
not answer, it says so and keeps trying until --wait is over; --try, and the first login
with --user, give up after --request-timeout.

COMMAND uses fencelock's standard input, output, error and terminal, and receives the
signals sent to fencelock.

If the lock cannot be renewed, COMMAND gets SIGTERM before others can hold the lock
(--grace), and then SIGKILL. If somebody breaks the lock, or fencelock itself is killed,
COMMAND is killed at once. Signals go to the whole process group of COMMAND, including
processes that it leaves running in the background. They do not reach processes that run
under sudo: write "sudo fencelock lock …", not "fencelock lock … sudo".

A command that hangs keeps its lock, unless you set a limit: --max-silence on the time
without output, or --max-duration on the whole run. At the limit, the process group of
COMMAND gets SIGKILL, then the lock is given up, and the exit code is 123. What COMMAND
has started elsewhere, such as a query, can go on: only a fence stops its writes.

For --max-silence, progress is output on standard output or error. Writes with
"fencelock kv" are not. A command that is blocked because nobody reads its output makes no
progress. Both limits stop counting when COMMAND exits.

If the output goes to a terminal, COMMAND keeps that terminal, and whatever appears there
counts. Otherwise, it writes to a pipe, which fencelock copies without delay. Many programs
hold back their output if it does not go to a terminal, as under cron, and then look silent
while they work. Make them flush each line ("python -u", "stdbuf -oL", "grep --line-buffered"),
or print progress on standard error.

Without COMMAND, fencelock prints the sequencer, and holds the lock until standard input
ends or a signal arrives. For several locks, confirm with --no-command that none of the
arguments is meant as a command.

Exit codes:

  COMMAND's own, or 128+n if signal n ended it
  123   the lock was lost, or given up at a limit, before COMMAND ended
  124   somebody else holds the lock (--wait, --try); -E changes this code
  125   fencelock failed or was used incorrectly
  126   COMMAND cannot be executed
  127   COMMAND was not found`

const lockExample = `  fencelock lock nightly-report -- ./report.sh
  fencelock lock --max-silence 5m mirror -- rsync -av src/ dst/
  fencelock lock accounts/1 accounts/2 -- ./transfer.sh
  fencelock lock --any phones/1 phones/2 -- sh -c './test.sh "$FENCELOCK_LOCK"'
  fencelock lock --shared catalogue -- ./export.sh
  fencelock lock --limit 3 uploads -- ./upload.sh
  fencelock lock acct -- sh -c 'fencelock kv put acct balance 10'`
