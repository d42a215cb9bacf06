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
	flags.BoolVarP(&o.shared, "shared", "s", false, "share the lock with other commands that use --shared")
	flags.Var(&app.IntValue{To: &o.limit, Min: 1, Max: client.MaxPermits}, "limit",
		"treat NAME as a semaphore with this many permits, and acquire one")
	flags.BoolVar(&o.anyOne, "any", false, "acquire any one of the named locks, and pass its name in FENCELOCK_LOCK")
	flags.BoolVar(&o.noCommand, "no-command", false, "treat all arguments as lock names, and hold the locks until standard input is closed")
	return cmd
}

// addFlags adds the flags that lock and once have in common.
func (o *lockOptions) addFlags(flags *pflag.FlagSet) {
	config.AddFlags(flags, "client.ttl", "client.owner")
	flags.VarP(&app.DurationValue{To: &o.wait}, "wait", "w",
		"how long to wait for the lock, such as 30s or 5m (default: no limit)")
	flags.BoolVarP(&o.try, "try", "n", false, "fail immediately if the lock is held")
	flags.StringArrayVar(&o.labels, "label", nil, "KEY=VALUE to show with the lock; may be repeated")
	flags.Var(&app.DurationValue{To: &o.grace}, "grace",
		"time between SIGTERM and SIGKILL when fencelock stops the command, at most a third of the TTL (default: a fifth)")
	flags.Var(&app.DurationValue{To: &o.limits.MaxSilence}, "max-silence",
		"stop the command and give up the lock after this long without output, at least 1s (default: no limit)")
	flags.Var(&app.DurationValue{To: &o.limits.MaxDuration}, "max-duration",
		"stop the command and give up the lock after holding it this long, at least 1s (default: no limit)")
	flags.VarP(&app.IntValue{To: &o.conflictCode, Max: 255}, "conflict-exit-code", "E", "exit code if someone else holds the lock")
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

This command waits for the lock, runs COMMAND, releases the lock, and exits with COMMAND's
exit code. COMMAND uses fencelock's standard input, output, error and terminal. Signals
sent to fencelock are forwarded to COMMAND's process group. For a cron job that starts on
every host but should run on only one, use "fencelock once" instead.

Environment:

  FENCELOCK_LOCK         the lock's name
  FENCELOCK_TOKEN        its fencing token, which is higher than any earlier holder's
  FENCELOCK_SEQUENCER    NAME#TOKEN, for "fencelock kv" and other fences

The endpoints, namespace, TLS files and --jwt-file are passed on too, so that fencelock
commands inside COMMAND reach the same cluster. They are passed as FENCELOCK_CLIENT_ENDPOINTS
and related variables, or as FENCELOCK_CONFIG if they come from a file. A password is never
added to the environment. --user is passed on if FENCELOCK_CLIENT_PASSWORD is already set.

Waiting:

While it waits, fencelock reports on standard error who holds the lock. If the cluster does
not respond, fencelock reports that too and keeps retrying until --wait runs out. It gives
up sooner, after --request-timeout, if you pass --try or if it is still trying to log in as
--user for the first time.

Several locks, pools and semaphores:

If you name several locks, fencelock acquires either all of them or none, which avoids
deadlocks. The locks share one token. COMMAND gets FENCELOCK_TOKEN, and
FENCELOCK_SEQUENCERS with one sequencer per line.

With --any, the names form a pool, such as the devices in a test lab. fencelock acquires
one free lock, waiting if necessary, and passes its name in FENCELOCK_LOCK. Callers queue
on a semaphore named NAME.pool-HASH. A holder that crashes keeps its permit in that
semaphore until its time to live (TTL) expires, even if you break its lock.

With --shared, other commands that use --shared can hold the lock at the same time. With
--limit N, NAME is a semaphore that up to N commands can hold at the same time. Because
neither mode provides a fencing token, COMMAND gets only FENCELOCK_LOCK.

Losing the lock:

If the lock cannot be renewed, COMMAND receives SIGTERM, followed by SIGKILL after --grace.
Both signals are sent before anyone else can acquire the lock. If someone breaks the lock,
or fencelock itself is killed, COMMAND is killed immediately.

Processes that COMMAND starts:

When fencelock stops COMMAND, it also stops all of COMMAND's descendants, including daemons
and steps that run under timeout or setsid. It does the same when COMMAND dies of a signal,
or exits after fencelock has forwarded SIGTERM, SIGINT or SIGQUIT. On macOS, it reaches only
COMMAND's process group.

When COMMAND exits by itself, the rest of its process group gets a second to finish, and is
then stopped. A daemon that has left the group, for example with setsid, keeps running.

Processes that cannot be killed, such as those that run under sudo, are named on standard
error. Write "sudo fencelock lock …" rather than "fencelock lock … sudo".

Commands that hang:

By default, a command that hangs keeps its lock. To prevent this, limit the time without
output (--max-silence) or the total running time (--max-duration). When a limit is reached,
COMMAND receives SIGTERM, followed by SIGKILL after --grace. fencelock keeps the lock until
COMMAND has ended, and then exits with 123. Work that COMMAND started elsewhere, such as a
database query, may continue, and only a fence can stop its writes.

For --max-silence, only output on standard output or standard error counts as progress.
Writes with "fencelock kv" do not count. A command that is blocked because nobody reads its
output is considered silent.

When their output is not a terminal, as under cron, many programs buffer it and therefore
appear silent while they are working. Make them flush each line ("python -u", "stdbuf -oL",
"grep --line-buffered"), or print progress on standard error. Use ">&2" for that, because
">/dev/stderr" opens the file again, and such writes may not count.

If the output goes to a regular file or a terminal, COMMAND writes to it directly. If it
goes to a pipe, a socket or a device such as /dev/null, --max-silence puts a pipe in
between, and the run fails if fencelock cannot deliver all of the output. That pipe closes
when fencelock exits, so a daemon that COMMAND starts must redirect its own output, even
if fencelock's goes to /dev/null: "setsid daemon >>daemon.log 2>&1 &".

Holding a lock without a command:

Without COMMAND, fencelock prints the sequencer and holds the lock until standard input is
closed or a signal arrives. To hold several locks this way, pass --no-command to confirm
that none of the arguments is a command.

Exit codes:

  any   COMMAND's own exit code, or 128+n if it was killed by signal n
  123   the lock was lost, or a time limit was exceeded, before COMMAND exited
  124   someone else holds the lock (--wait, --try); -E changes this code
  125   fencelock failed, could not deliver the output, or was used incorrectly
  126   COMMAND cannot be executed
  127   COMMAND was not found`

const lockExample = `  fencelock lock nightly-report -- ./report.sh
  fencelock lock --max-silence 5m mirror -- rsync -av src/ dst/
  fencelock lock accounts/1 accounts/2 -- ./transfer.sh
  fencelock lock --any phones/1 phones/2 -- sh -c './test.sh "$FENCELOCK_LOCK"'
  fencelock lock --shared catalog -- ./export.sh
  fencelock lock --limit 3 uploads -- ./upload.sh
  fencelock lock acct -- sh -c 'fencelock kv put acct balance 10'`
