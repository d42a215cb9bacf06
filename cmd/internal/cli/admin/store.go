package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/admin"
)

func NewStoreCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Find and delete what is using space in the store",
		Long: `Find out what is using space in the store, and delete what you no longer need. The store is
the cluster's database, which contains the locks, their fences, the records written
with "fencelock kv", and the request IDs of updates. Both subcommands work even when the
store is full.`,
		Example: `  fencelock store usage
  fencelock store purge --prefix orders/2025/
  fencelock alarm clear`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newStoreUsageCommand(a), newStorePurgeCommand(a))
	return cmd
}

func newStoreUsageCommand(a *app.App) *cobra.Command {
	top := 20
	cmd := &cobra.Command{
		Use:   "usage [PREFIX]",
		Short: "Show which prefixes use the most space",
		Long: `Show how much space is used by the locks and semaphores whose names begin with PREFIX.
Names are grouped by the part up to the next slash, and the largest group is listed first.
For example, with the prefix orders/, the locks orders/2025/1 and orders/2025/2 are counted
together as orders/2025/. The column IDS counts the request IDs that updates have stored.

Without PREFIX, the command covers the whole store, including other namespaces. If
authentication is enabled, only administrators can do this.

The sizes include only current keys and values, which the command reads in full to measure
them. The database itself is larger, because it also contains old revisions and free space.
Use "fencelock status" to see its size.`,
		Example: `  fencelock store usage
  fencelock store usage orders/`,
		Args: app.Args(0, 1, "an optional PREFIX"),
		RunE: operate(a, func(ctx context.Context, op operator, args []string) error {
			groups, err := op.cluster.Usage(ctx, op.space, strings.Join(args, ""))
			if err != nil {
				return err
			}
			if err := op.print(storeUsageOf(groups, top)); err != nil {
				return err
			}

			if len(groups) == 0 && len(args) > 0 {
				op.NoteEmpty(op.cfg, fmt.Sprintf("nothing is stored under the prefix %q", args[0]))
			}
			return nil
		}),
	}

	cmd.Flags().Var(&app.IntValue{To: &top, Min: 1, Max: 1_000_000}, "top", "how many groups to list")
	return cmd
}

// storeUsage is the result of "store usage".
type storeUsage struct {
	Groups  []storeGroup `json:"groups"`
	Omitted int          `json:"omitted"` // groups beyond --top
	Total   storeSize    `json:"total"`
}

type storeGroup struct {
	Name    string `json:"name"`
	Outside bool   `json:"outside"` // the group's keys are outside the namespace
	storeSize
}

type storeSize struct {
	Keys    int64 `json:"keys"`
	Records int64 `json:"records"`
	IDs     int64 `json:"request_ids"`
	Bytes   int64 `json:"bytes"`
}

func storeUsageOf(groups []admin.Usage, top int) storeUsage {
	u := storeUsage{Groups: []storeGroup{}, Omitted: max(0, len(groups)-top)}
	for i, g := range groups {
		u.Total = storeSize{u.Total.Keys + g.Keys, u.Total.Records + g.Records, u.Total.IDs + g.RequestIDs, u.Total.Bytes + g.Bytes}
		if i < top {
			u.Groups = append(u.Groups, storeGroup{g.Name, g.Outside, storeSize{g.Keys, g.Records, g.RequestIDs, g.Bytes}})
		}
	}
	return u
}

func (u storeUsage) Table(w io.Writer) {
	line := func(name string, s storeSize) {
		share := fmt.Sprintf("%.0f%%", 100*float64(s.Bytes)/float64(max(u.Total.Bytes, 1)))
		output.Row(w, name, output.Bytes(s.Bytes), share,
			strconv.FormatInt(s.Records, 10), strconv.FormatInt(s.IDs, 10), strconv.FormatInt(s.Keys, 10))
	}

	output.Row(w, "NAME", "SIZE", "SHARE", "RECORDS", "IDS", "KEYS")
	rest := u.Total
	outside := false
	for _, g := range u.Groups {
		name := output.Visible(g.Name)
		if g.Outside {
			name += " (*)"
			outside = true
		}
		line(name, g.storeSize)
		rest = storeSize{rest.Keys - g.Keys, rest.Records - g.Records, rest.IDs - g.IDs, rest.Bytes - g.Bytes}
	}

	if u.Omitted > 0 {
		line(fmt.Sprintf("(%d more)", u.Omitted), rest)
	}
	line("(total)", u.Total)
	if outside {
		output.Row(w, "(*) keys outside the namespace; if they are locks, run this again with their --namespace")
	}
}

// purgeOptions are the arguments and flags of "store purge".
type purgeOptions struct {
	admin.Purge
	yes bool
}

func newStorePurgeCommand(a *app.App) *cobra.Command {
	o := &purgeOptions{}
	var prefix string
	cmd := &cobra.Command{
		Use:   "purge {NAME | --prefix PREFIX}",
		Short: "Delete a lock's records, even if the store is full",
		Long: `Delete a lock's records, request IDs and fence. If there is a semaphore with the same name,
its limit is deleted too. With --prefix, the command purges every lock and semaphore whose
name begins with PREFIX. A purge cannot be undone, and a request that is repeated after it
runs again.

You do not need to hold the lock, and the command works even when the store is full. In
that case, run "fencelock alarm clear" afterward to allow writes again.

If a lock has a holder or a waiter, or is written to during the purge, the command skips it
and exits with 1. With --force, the lock is purged anyway, and its holders and waiters are
removed as if by "fencelock break". Even --force skips a lock that keeps changing hands.
Fences outside fencelock are not affected.

A lock with more than 5,000 records and request IDs is purged in batches and cannot be
acquired until the last batch is done. If such a purge is interrupted, run the command
again. Until you do, the lock cannot be acquired, and records that are left keep a
NOSPACE alarm from being cleared.

On a terminal, the command asks for confirmation unless you pass -y. Without a terminal, -y
is required.`,
		Example: `  fencelock store purge orders/17
  fencelock store purge --prefix orders/2025/`,
		Args: app.Args(0, 1, "NAME or --prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			switch {
			case (len(args) == 1) == (prefix != ""):
				return app.Usagef(cmd, "want either NAME or --prefix")
			case prefix != "":
				if err := checkSeparator(cmd, "prefix", prefix); err != nil {
					return err
				}
				o.Name, o.Prefix = prefix, true
				err = fencing.CheckPrefix(prefix)
			case strings.HasSuffix(args[0], "/"):
				return app.Usagef(cmd, "%q is not a lock name; for all locks below it, pass --prefix %s", args[0], output.Visible(args[0]))
			default:
				o.Name = args[0]
				err = fencing.CheckName(o.Name)
			}
			if err := cmp.Or(err, diagnose.CheckReason(o.Break.Reason)); err != nil {
				return app.WithCommand(cmd, err)
			}

			if !o.yes && !a.CanAsk() {
				return app.Usagef(cmd, "there is no terminal to ask for confirmation; pass -y to delete the records")
			}
			return operate(a, o.run)(cmd, args)
		},
	}

	cmd.Flags().StringVar(&prefix, "prefix", "",
		"purge all names with this prefix, which must end with a slash, colon, hyphen, underscore or dot")
	cmd.Flags().BoolVar(&o.Force, "force", false, "also purge locks that are in use, removing their holders and waiters")
	cmd.Flags().StringVar(&o.Break.Reason, "reason", "the lock was purged", "with --force, the reason shown to holders and in the history")
	cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return cmd
}

func (o *purgeOptions) run(ctx context.Context, op operator, _ []string) error {
	o.Space = op.space
	o.Break.By = op.owner

	question := fmt.Sprintf("Permanently delete all records of the lock %q?", o.Name)
	if o.Prefix {
		question = fmt.Sprintf("Permanently delete the records of all locks whose names begin with %q?", o.Name)
	}
	if o.Force {
		question += " Current holders will lose their locks."
	}
	if err := op.Confirm(ctx, o.yes, question); err != nil {
		return err
	}

	done, err := op.cluster.Purge(ctx, o.Purge)
	if err != nil {
		return fmt.Errorf("%w; %s deleted before that; it is safe to run the command again", err, output.Count(done.Keys, "key"))
	}

	alarms, _ := op.cluster.Alarms(ctx) // alarms are needed only to print a reminder
	full := slices.ContainsFunc(alarms, func(a admin.Alarm) bool { return a.Type == pb.AlarmType_NOSPACE })
	if err := op.print(purged{done.Keys, done.Records, append([]string{}, done.InUse...), full}); err != nil {
		return err
	}

	switch {
	case len(done.InUse) == 0 && done.Keys == 0 && o.Prefix:
		op.NoteEmpty(op.cfg, fmt.Sprintf("found nothing to delete under the prefix %q", o.Name))
		return nil
	case len(done.InUse) == 0 && done.Keys == 0:
		op.NoteEmpty(op.cfg, fmt.Sprintf("found nothing to delete for the name %q", o.Name))
		return nil
	case len(done.InUse) == 0:
		return nil
	case o.Force:
		return errors.New("skipped locks that kept changing hands during the purge; stop their clients, then run it again")
	}
	return errors.New("skipped locks that are in use; run it again later, or with --force")
}

// purged is the result of "store purge".
type purged struct {
	Keys    int64    `json:"keys"`
	Records int64    `json:"records"`
	InUse   []string `json:"in_use"`

	full bool // the NOSPACE alarm is active
}

// shownInUse is how many names the table of a purge lists.
const shownInUse = 10

func (p purged) Table(w io.Writer) {
	output.Row(w, fmt.Sprintf("deleted: %s, %s in all", output.Count(p.Records, "record"), output.Count(p.Keys, "key")))
	for _, name := range p.InUse[:min(len(p.InUse), shownInUse)] {
		output.Row(w, "in use: "+output.Visible(name))
	}
	if more := len(p.InUse) - shownInUse; more > 0 {
		output.Row(w, fmt.Sprintf("in use: %d more", more))
	}
	if p.full {
		output.Row(w, `the NOSPACE alarm is still active: no lock can be taken until you run "fencelock alarm clear"`)
	}
}
