package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/keys"
)

// These are the exit codes that lock itself uses, besides those of its command; 128+n is
// signal n.
const (
	codeLost          = 123 // the lock was lost before the command ended, whatever the command's own exit code
	codeLocked        = 124 // the lock is held; -E changes this code
	codeLockFailure   = 125 // fencelock itself failed, including wrong usage
	codeNotExecutable = 126
	codeNoSuchCommand = 127
)

// lockOptions are the flags of lock.
type lockOptions struct {
	app         *app
	wait        time.Duration
	atLeast     time.Duration
	try, shared bool
	hold        bool
	limit       int
	labels      []string
	grace       time.Duration
	code        int
}

func newLockCommand(a *app) *cobra.Command {
	o := &lockOptions{app: a, code: codeLocked}
	cmd := &cobra.Command{
		Use:         "lock NAME... [-- COMMAND [ARGUMENT]...]",
		Short:       "Run a command while holding a lock",
		Long:        lockHelp,
		Example:     lockExample,
		Annotations: map[string]string{annotationFailure: strconv.Itoa(codeLockFailure)},
		RunE:        o.run,
	}
	flags := cmd.Flags()
	config.AddFlags(flags, "client.ttl", "client.owner")
	flags.VarP(&waitValue{to: &o.wait}, "wait", "w", "how long to wait for the lock, such as 30s or 5m (default: as long as it takes)")
	flags.Var(&waitValue{to: &o.wait}, "timeout", "the same as --wait")
	flags.BoolVarP(&o.try, "try", "n", false, "do not wait")
	flags.Var(&waitValue{to: &o.atLeast}, "at-least", "keep the lock taken for at least this long, and do not wait for it")
	flags.BoolVarP(&o.shared, "shared", "s", false, "share the lock with others that use --shared")
	flags.Var(&numberValue{to: &o.limit, least: 1, most: client.MaxLimit}, "limit", "take one of the N permits of the semaphore NAME")
	flags.BoolVar(&o.hold, "hold", false, "hold several locks without a command")
	flags.StringArrayVar(&o.labels, "label", nil, "KEY=VALUE to show with the lock; may be repeated")
	flags.Var(&waitValue{to: &o.grace}, "grace", "time between SIGTERM and SIGKILL if the lock is being lost, at most a third of the TTL (default a fifth)")
	flags.VarP(&numberValue{to: &o.code, most: 255}, "conflict-exit-code", "E", "exit code if somebody else holds the lock")
	return cmd
}

func (o *lockOptions) run(cmd *cobra.Command, args []string) error {
	p, err := o.plan(cmd, args)
	if err != nil {
		return err
	}
	end := o.app.tellOfRefusal(cmd.Context())
	defer end()
	c, err := p.newClient()
	if err != nil {
		return err
	}
	// If Close fails, the session expires after its TTL. That does not change the exit
	// code.
	defer c.Close()
	signals := notify()
	defer signals.stop()
	h, err := o.app.acquire(cmd.Context(), c, p, signals)
	end()
	if err != nil {
		return o.notAcquired(err)
	}
	if p.command == nil {
		return h.hold(o.app, signals)
	}
	return h.run(o.app, signals)
}

// notAcquired sets the exit codes for locks that were not acquired.
func (o *lockOptions) notAcquired(err error) error {
	var by *interruption
	switch {
	case errors.As(err, &by):
		return &exitError{code: by.code(), err: err}
	case errors.Is(err, client.ErrLocked):
		return &exitError{code: o.code, err: err}
	}
	return err
}

// acquire takes the lock with a session of its own, to learn the granted TTL. A signal
// ends the wait.
func (a *app) acquire(ctx context.Context, c *client.Client, p *lockPlan, signals *signals) (*holding, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	listening := signals.cancel(ctx, cancel, p.what())
	h := &holding{plan: p}
	err := a.take(ctx, c, h)
	cancel(nil)
	listening.Wait()
	if by := context.Cause(ctx); by != context.Canceled {
		if err == nil {
			h.reserved.withdraw()
			h.free()
		}
		return nil, by
	}
	return h, err
}

func (a *app) take(ctx context.Context, c *client.Client, h *holding) error {
	if wait := h.plan.wait; wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, wait)
		defer cancel()
	}
	session, err := c.NewSession(ctx, h.plan.config.Client.TTL)
	switch {
	case errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, client.ErrUnavailable):
		return fmt.Errorf("%s: %w: no answer from %s within %v: %w", h.plan.what(), client.ErrUnavailable, strings.Join(c.Etcd().Endpoints(), ", "), h.plan.wait, err)
	case err != nil:
		return fmt.Errorf("%s: %w", h.plan.what(), err)
	}
	h.ttl = session.TTL()
	tell := a.tellOfWaiting(ctx, c, h.plan, session.Lease())
	defer tell.end()
	if h.held, err = h.plan.take(ctx, session); err != nil || h.plan.atLeast == 0 {
		return err
	}
	if err = h.reserve(ctx, c); err != nil {
		h.free()
	}
	return err
}

// files returns the standard files of this process, which the command inherits.
func (a *app) files() (in, out, err *os.File, fault error) {
	in, isIn := a.Stdin.(*os.File)
	out, isOut := a.Stdout.(*os.File)
	err, isErr := a.Stderr.(*os.File)
	if !isIn || !isOut || !isErr {
		return nil, nil, nil, errors.New("standard input, output and error are not files, so a command cannot inherit them")
	}
	return in, out, err, supervisor.Supported()
}

// lockPlan says what to lock and what to run. Everything that can be checked without the
// cluster has been checked, so no lock is taken for a command that does not exist.
type lockPlan struct {
	config  config.Config
	names   []string // without duplicates
	labels  map[string]string
	shared  bool
	limit   int // of a semaphore; 0: it is a lock
	try     bool
	wait    time.Duration // 0: no limit, unless try is set
	atLeast time.Duration // 0: no minimum
	grace   time.Duration // negative: use the default
	command *supervisor.Command
}

func (o *lockOptions) plan(cmd *cobra.Command, args []string) (*lockPlan, error) {
	names, command, err := o.split(cmd, args)
	if err != nil {
		return nil, err
	}
	if err := o.check(cmd, names, command); err != nil {
		return nil, err
	}
	cfg, err := o.app.loadConfig(cmd)
	if err != nil {
		return nil, err
	}
	waits := cmd.Flags().Changed("wait") || cmd.Flags().Changed("timeout")
	p := &lockPlan{config: cfg, names: names, shared: o.shared, limit: o.limit, wait: o.wait, atLeast: o.atLeast, grace: -1}
	p.try = o.try || waits && o.wait == 0 || o.atLeast > 0
	if cmd.Flags().Changed("grace") {
		if err := supervisor.CheckGrace(o.grace, cfg.Client.TTL); err != nil {
			return nil, usagef(cmd, "--%w", err)
		}
		p.grace = o.grace
	}
	if p.labels, err = labelsOf(o.labels); err != nil {
		return nil, misuse(cmd, err)
	}
	if len(command) > 0 {
		p.command, err = o.app.resolve(command)
	}
	return p, err
}

// newClient returns a client that puts the labels on its claims. By default, their owner
// names the command, too.
func (p *lockPlan) newClient() (*client.Client, error) {
	settings, err := p.config.Client.Config()
	if err != nil {
		return nil, &usageError{err: err}
	}
	settings.Labels = p.labels
	if settings.Owner == "" && p.command != nil {
		host, _ := os.Hostname()
		settings.Owner = fmt.Sprintf("%s:%d (%s)", host, os.Getpid(), filepath.Base(p.command.Path))
	}
	return client.New(settings)
}

// split separates the names from the command, which follows "--". Names that begin with
// "-" need a "--" of their own: lock -- -a -- COMMAND.
func (o *lockOptions) split(cmd *cobra.Command, args []string) (names, command []string, err error) {
	names, dash := args, cmd.ArgsLenAtDash()
	if dash == 0 && len(args) > 0 && strings.HasPrefix(args[0], "-") {
		dash = slices.Index(args, "--")
		if dash >= 0 {
			args = slices.Delete(slices.Clone(args), dash, dash+1)
		}
	}
	if dash >= 0 {
		names, command = args[:dash], args[dash:]
	}
	switch {
	case len(names) == 0:
		return nil, nil, usagef(cmd, "the lock's NAME is missing")
	case len(names) > 1 && dash < 0 && !o.hold:
		return nil, nil, usagef(cmd, `write "--" before the command: lock %s -- %s; to hold several locks without a command, pass --hold`,
			names[0], strings.Join(names[1:], " "))
	case dash >= 0 && len(command) == 0:
		return nil, nil, usagef(cmd, `there is no command after "--"; leave out "--" to hold the lock without one`)
	}
	return checkNames(cmd, names, command)
}

func checkNames(cmd *cobra.Command, names, command []string) (each, _ []string, err error) {
	for _, name := range names {
		if err := keys.CheckName(name); err != nil {
			return nil, nil, misuse(cmd, err)
		}
		if !slices.Contains(each, name) {
			each = append(each, name)
		}
	}
	if len(each) > client.MaxLocks {
		return nil, nil, usagef(cmd, "%d locks together; want at most %d", len(each), client.MaxLocks)
	}
	return each, command, nil
}

// resolve finds the file of a command.
func (a *app) resolve(command []string) (*supervisor.Command, error) {
	if _, _, _, err := a.files(); err != nil {
		return nil, err
	}
	found, err := supervisor.Resolve(command, a.env("PATH"))
	if err != nil {
		return nil, commandError(err)
	}
	return &found, nil
}

// commandError sets the exit codes for commands that cannot be run.
func commandError(err error) error {
	switch {
	case errors.Is(err, supervisor.ErrNotFound):
		return &exitError{code: codeNoSuchCommand, err: err}
	case errors.Is(err, supervisor.ErrNotExecutable):
		return &exitError{code: codeNotExecutable, err: err}
	}
	return err
}

const lockHelp = `Run a command while holding a lock.

Waits for the lock, runs COMMAND, releases the lock and exits with the exit code of
COMMAND. COMMAND gets these environment variables:

  FENCELOCK_LOCK         the lock's name
  FENCELOCK_TOKEN        its fencing token, higher than every earlier holder's
  FENCELOCK_SEQUENCER    both as NAME#TOKEN, for "fencelock kv" and other fences

Endpoints, namespace and TLS files are passed on as FENCELOCK_CLIENT_ENDPOINTS and so on,
or as FENCELOCK_CONFIG if they come from a file, so fencelock commands inside COMMAND
reach the same cluster. A password is never added to
the environment; --user is passed on if FENCELOCK_CLIENT_PASSWORD is already set.

Several locks are taken together or not at all, which avoids deadlocks. They share one
token, and COMMAND has FENCELOCK_TOKEN and FENCELOCK_SEQUENCERS, with one sequencer per
line.

With --shared, others that use --shared can hold the lock at the same time. With
--limit N, NAME is a semaphore that N commands can hold at once. Neither has tokens, so
COMMAND only has FENCELOCK_LOCK.

--at-least 10m is for cron jobs that every host starts at the same time and only one
should run. The lock stays taken for ten minutes, even if COMMAND ends sooner or its host
dies, and the other hosts give up at once, as with --try. Choose a time longer than the
hosts' clocks can differ, and shorter than half the time until the next run.

While it waits, fencelock says on standard error who holds the lock.

COMMAND uses fencelock's standard input, output, error and terminal, and receives the
signals sent to fencelock.

If the lock cannot be renewed, COMMAND gets SIGTERM before others can hold the lock
(--grace), and then SIGKILL. If somebody breaks the lock, or fencelock itself is killed,
COMMAND is killed at once. Signals go to the whole process group of COMMAND, including
processes that it leaves running in the background. They do not reach processes that run
under sudo: write "sudo fencelock lock …", not "fencelock lock … sudo".

Without COMMAND, fencelock prints the sequencer, and holds the lock until standard input
ends or a signal arrives.

Exit codes:

  COMMAND's own, or 128+n if signal n ended it
  123   the lock was lost before COMMAND ended
  124   somebody else holds the lock (--wait, --try); -E changes this code
  125   fencelock failed or was used incorrectly
  126   COMMAND cannot be executed
  127   COMMAND was not found`

const lockExample = `  fencelock lock nightly-report -- ./report.sh
  fencelock lock --at-least 10m -E 0 cron/backup -- backup   # on every host: only one runs it
  fencelock lock accounts/1 accounts/2 -- ./transfer.sh
  fencelock lock --shared catalogue -- ./export.sh
  fencelock lock --limit 3 uploads -- ./upload.sh
  fencelock lock acct -- sh -c 'fencelock kv put acct balance 10'`

// These are the limits of labels, in bytes. Each client that looks at the lock receives
// all of them.
const (
	maxLabelKey = 255
	maxLabels   = 16 << 10
)

// labelsOf parses KEY=VALUE.
func labelsOf(texts []string) (map[string]string, error) {
	labels := make(map[string]string, len(texts))
	bytes := 0
	for _, text := range texts {
		key, value, found := strings.Cut(text, "=")
		earlier, twice := labels[key]
		switch {
		case !found || key == "":
			return nil, fmt.Errorf("--label %q: want KEY=VALUE", shortened(text))
		case len(key) > maxLabelKey:
			return nil, fmt.Errorf("--label %q: the key has %d bytes; want at most %d", shortened(text), len(key), maxLabelKey)
		case twice:
			return nil, fmt.Errorf("--label %q: the key %q was given before, with the value %q", shortened(text), key, shortened(earlier))
		}
		labels[key] = value
		bytes += len(text)
	}
	if bytes > maxLabels {
		return nil, fmt.Errorf("--label: %d bytes of labels; want at most %d", bytes, maxLabels)
	}
	return labels, nil
}

// shortened truncates a long text for use in an error.
func shortened(text string) string {
	if len(text) > 40 {
		return strings.ToValidUTF8(text[:40], "") + "…"
	}
	return text
}

// check returns an error if flags contradict each other.
func (o *lockOptions) check(cmd *cobra.Command, names, command []string) error {
	switch {
	case cmd.Flags().Changed("wait") && cmd.Flags().Changed("timeout"):
		return usagef(cmd, "--wait and --timeout are the same setting; give only one")
	case o.try && o.wait > 0:
		return usagef(cmd, "--try and --wait are mutually exclusive")
	case o.atLeast > client.MaxTTL, cmd.Flags().Changed("at-least") && o.atLeast == 0:
		return usagef(cmd, "--at-least: want more than 0, and at most %v", client.MaxTTL)
	case o.atLeast > 0 && (o.wait > 0 || o.shared || o.limit > 0):
		return usagef(cmd, "--at-least cannot be combined with --shared, --limit or --wait (a waiter would run the command a second time)")
	case o.shared && o.limit > 0:
		return usagef(cmd, "--shared and --limit are mutually exclusive: --shared admits any number of readers, --limit a fixed number of holders")
	case (o.shared || o.limit > 0) && len(names) > 1:
		return usagef(cmd, "%d names: --shared and --limit take one; several locks are held exclusively", len(names))
	case o.hold && len(command) > 0:
		return usagef(cmd, "--hold holds locks without a command; omit either --hold or the command")
	}
	return nil
}
