package locks

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// lockOptions are the flags of "lock". The command "once" shares some of them.
type lockOptions struct {
	wait         time.Duration
	try          bool
	shared       bool
	limit        int
	anyOne       bool
	noCommand    bool
	labels       []string
	grace        time.Duration
	limits       keys.Timeouts
	conflictCode int
}

// lockPlan says what to lock and what to run. Everything that can be checked without the cluster has been checked.
type lockPlan struct {
	config config.Config
	names  []string
	owner  string
	labels map[string]string
	outer  keys.OuterSessions // of the "fencelock lock" commands that this one runs inside

	requested *lastRequest // observes the plan's client

	shared bool
	limit  int  // the semaphore's limit, or 0 for a lock
	anyOne bool // the names are a pool

	try  bool
	wait time.Duration // 0 means no limit, unless try is set

	grace        time.Duration // a negative value selects the default
	conflictCode int           // the exit code if somebody else holds the lock
	limits       keys.Timeouts
	command      *supervisor.Command

	// unrunnable is why the command cannot be run, as an error with an exit code. "lock" then takes no lock, and "once"
	// takes it only to record the failed start.
	unrunnable error

	job            *job.Job // the tick that once runs; nil for lock
	quiet          bool     // say nothing about waiting for a holder, or about a tick that has succeeded elsewhere
	earlyWarning   string   // added to the message if the tick is skipped; overrides quiet
	waitForContact bool     // wait even for a cluster that has never answered

	trustExitCode bool // "once" treats exit code 0 as success, even after a signal
}

// plan checks the arguments, the flags and the configuration.
func (o *lockOptions) plan(a *app.App, cmd *cobra.Command, names, command []string) (*lockPlan, error) {
	if err := keys.CheckNames(names); err != nil {
		return nil, app.WithCommand(cmd, err)
	}
	if len(names) > client.MaxLocks {
		return nil, app.Usagef(cmd, "%d locks requested; want at most %d", len(names), client.MaxLocks)
	}
	if err := o.check(cmd, names, command); err != nil {
		return nil, err
	}

	cfg, err := a.LoadConfig(cmd)
	if err != nil {
		return nil, err
	}

	zeroWait := o.wait == 0 && cmd.Flags().Changed("wait")
	p := &lockPlan{
		config:       cfg,
		names:        names,
		outer:        keys.ParseOuterSessions(a.Getenv(sessionsVariable)),
		requested:    new(lastRequest),
		shared:       o.shared,
		limit:        o.limit,
		anyOne:       o.anyOne,
		try:          o.try || zeroWait,
		wait:         o.wait,
		grace:        -1,
		conflictCode: o.conflictCode,
		limits:       o.limits,
	}

	if cmd.Flags().Changed("grace") {
		if err := supervisor.CheckGrace(o.grace, cfg.Client.TTL); err != nil {
			return nil, app.Usagef(cmd, "--%w", err)
		}
		p.grace = o.grace
	}
	if p.labels, err = parseLabels(o.labels); err != nil {
		return nil, app.WithCommand(cmd, err)
	}
	maps.Copy(p.labels, p.outer.Labels())

	if len(command) > 0 {
		if _, err := standardFiles(a); err != nil {
			return nil, err
		}
		found, err := supervisor.Resolve(command, a.Getenv("PATH"))
		if err != nil {
			found = supervisor.Command{Path: command[0], Args: command}
			p.unrunnable = commandError(err)
		}
		p.command = &found
	}
	p.owner = cmp.Or(cfg.Client.Owner, defaultOwner(p.command))
	return p, nil
}

// defaultOwner returns "host:pid", followed by the name of the command if there is one.
func defaultOwner(command *supervisor.Command) string {
	host, _ := os.Hostname()
	owner := fmt.Sprintf("%s:%d", host, os.Getpid())
	if command != nil {
		owner += " (" + filepath.Base(command.Path) + ")"
	}
	return owner
}

// newClient returns a client that puts the owner and the labels on its claims.
func (p *lockPlan) newClient(a *app.App) (*app.Client, error) {
	cfg, err := p.config.Client.Config()
	if err != nil {
		return nil, &app.UsageError{Err: err}
	}
	cfg.Owner = p.owner
	cfg.Labels = p.labels
	cfg.Observer = p.requested
	return a.Open(cfg)
}

// splitAtDash separates the names from the command, which follows "--", and reports whether there
// is a "--". Names that begin with "-" need an extra "--" before them: lock -- -a -- COMMAND.
func splitAtDash(cmd *cobra.Command, args []string) (names, command []string, found bool) {
	dash := cmd.ArgsLenAtDash()
	if dash == 0 && len(args) > 0 && strings.HasPrefix(args[0], "-") {
		dash = slices.Index(args, "--")
		if dash >= 0 {
			args = slices.Delete(slices.Clone(args), dash, dash+1)
		}
	}

	if dash < 0 {
		return args, nil, false
	}
	return args[:dash], args[dash:], true
}

// split returns the names and the command of lock.
func (o *lockOptions) split(cmd *cobra.Command, args []string) (names, command []string, err error) {
	names, command, dash := splitAtDash(cmd, args)
	switch {
	case len(names) == 0:
		return nil, nil, app.Usagef(cmd, "the lock's NAME is missing")
	case len(names) > 1 && !dash && !o.noCommand:
		return nil, nil, app.Usagef(cmd,
			`write "--" before the command: lock %s -- %s; to hold several locks without a command, pass --no-command`,
			names[0], strings.Join(names[1:], " "))
	case dash && len(command) == 0:
		return nil, nil, app.Usagef(cmd, `there is no command after "--"; leave out "--" to hold the lock without one`)
	}
	return names, command, nil
}

// check returns an error if flags contradict each other.
func (o *lockOptions) check(cmd *cobra.Command, names, command []string) error {
	switch {
	case o.try && o.wait > 0:
		return app.Usagef(cmd, "--try and --wait are mutually exclusive")
	case o.shared && o.limit > 0:
		return app.Usagef(cmd, "--shared and --limit are mutually exclusive: use --shared for any number of readers, --limit for N holders")
	case (o.shared || o.limit > 0) && o.anyOne:
		return app.Usagef(cmd, "--any takes one lock exclusively; omit --shared and --limit")
	case (o.shared || o.limit > 0) && len(names) > 1:
		return app.Usagef(cmd, "%d names: --shared and --limit take one name; several locks can only be held exclusively", len(names))
	case o.noCommand && len(command) > 0:
		return app.Usagef(cmd, "--no-command holds locks without a command; omit either the flag or the command")
	case o.limits.MaxSilence > 0 && len(command) == 0:
		return app.Usagef(cmd, "--max-silence needs a command, because it watches its output; otherwise use --max-duration")
	case o.limits.MaxSilence > 0 && o.limits.MaxSilence < keys.MinTimeout:
		return app.Usagef(cmd, "--max-silence %v: want at least %v, or 0 for no limit", o.limits.MaxSilence, keys.MinTimeout)
	case o.limits.MaxDuration > 0 && o.limits.MaxDuration < keys.MinTimeout:
		return app.Usagef(cmd, "--max-duration %v: want at least %v, or 0 for no limit", o.limits.MaxDuration, keys.MinTimeout)
	}
	return nil
}

// These are the size limits for labels, in bytes. Every client that inspects the lock receives
// all of its labels.
const (
	maxLabelKey = 255
	maxLabels   = 16 << 10
)

// parseLabels parses KEY=VALUE.
func parseLabels(texts []string) (map[string]string, error) {
	labels := make(map[string]string, len(texts))
	bytes := 0
	for _, text := range texts {
		key, value, found := strings.Cut(text, "=")
		earlier, twice := labels[key]
		switch {
		case !found || key == "":
			return nil, fmt.Errorf("--label %q: want KEY=VALUE", app.Shorten(text))
		case len(key) > maxLabelKey:
			return nil, fmt.Errorf("--label %q: the key has %d bytes; want at most %d", app.Shorten(text), len(key), maxLabelKey)
		case twice:
			return nil, fmt.Errorf("--label %q: the key %q was already given, with the value %q", app.Shorten(text), key,
				app.Shorten(earlier))
		}
		labels[key] = value
		bytes += len(text)
	}

	if bytes > maxLabels {
		return nil, fmt.Errorf("--label: %d bytes of labels; want at most %d", bytes, maxLabels)
	}
	return labels, nil
}

// limitFlags returns the flags that have set the limits.
func (p *lockPlan) limitFlags() string {
	var flags []string
	if p.limits.MaxSilence > 0 {
		flags = append(flags, "--max-silence")
	}
	if p.limits.MaxDuration > 0 {
		flags = append(flags, "--max-duration")
	}
	return strings.Join(flags, " or ")
}

// only returns the plan for one of its names.
func (p *lockPlan) only(name string) *lockPlan {
	one := *p
	one.names = []string{name}
	return &one
}

// String names the locks in messages.
func (p *lockPlan) String() string {
	switch {
	case p.job != nil:
		return fmt.Sprintf("job %q", p.job.Name)
	case len(p.names) > 1 && p.anyOne:
		return fmt.Sprintf("any of the locks %q", p.names)
	case len(p.names) > 1:
		return fmt.Sprintf("locks %q", p.names)
	case p.limit > 0:
		return fmt.Sprintf("semaphore %q", p.names[0])
	case p.shared:
		return fmt.Sprintf("shared lock %q", p.names[0])
	}
	return fmt.Sprintf("lock %q", p.names[0])
}
