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
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/keys"
)

func NewStoreCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Find and delete what is using space in the store",
		Long:  `Find and delete what is using space in the store. Both commands work even when the store is full.`,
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
		Short: "Show which prefixes fill the store",
		Long: `Show the size of the locks and semaphores whose names begin with PREFIX, grouped by their
names up to the next slash, the largest first. Without PREFIX it covers the whole store,
including other namespaces, which only root may read.

Sizes are those of the current keys and values, all of which it reads once. The database
is larger: it also has their history, and free space ("fencelock status").`,
		Example: `  fencelock store usage
  fencelock store usage orders/`,
		Args: app.Args(0, 1, "an optional PREFIX"),
		RunE: operate(a, func(ctx context.Context, op operator, args []string) error {
			groups, err := op.cluster.Usage(ctx, op.space, strings.Join(args, ""))
			if err != nil {
				return err
			}
			return op.print(storeUsageOf(groups, top))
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
	Outside bool   `json:"outside"` // of the namespace
	storeSize
}

type storeSize struct {
	Keys    int64 `json:"keys"`
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"`
}

func storeUsageOf(groups []admin.Usage, top int) storeUsage {
	u := storeUsage{Groups: []storeGroup{}, Omitted: max(0, len(groups)-top)}
	for i, g := range groups {
		u.Total = storeSize{u.Total.Keys + g.Keys, u.Total.Records + g.Records, u.Total.Bytes + g.Bytes}
		if i < top {
			u.Groups = append(u.Groups, storeGroup{g.Name, g.Outside, storeSize{g.Keys, g.Records, g.Bytes}})
		}
	}
	return u
}

func (u storeUsage) Table(w io.Writer) {
	line := func(name string, s storeSize) {
		share := fmt.Sprintf("%.0f%%", 100*float64(s.Bytes)/float64(max(u.Total.Bytes, 1)))
		output.Row(w, name, output.Bytes(s.Bytes), share, strconv.FormatInt(s.Records, 10), strconv.FormatInt(s.Keys, 10))
	}
	output.Row(w, "NAME", "SIZE", "SHARE", "RECORDS", "KEYS")
	rest, outside := u.Total, false
	for _, g := range u.Groups {
		name := output.Visible(g.Name)
		if g.Outside {
			name, outside = name+" (*)", true
		}
		line(name, g.storeSize)
		rest = storeSize{rest.Keys - g.Keys, rest.Records - g.Records, rest.Bytes - g.Bytes}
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
		Short: "Delete the records of locks, even if the store is full",
		Long: `Delete all records and the fence of the lock NAME, and the limit of the semaphore NAME; or
those of all names that begin with PREFIX. This cannot be undone. It needs no sequencer,
and works when the store is full; run "fencelock alarm clear" afterwards.

A lock that somebody holds, waits for or writes to meanwhile is skipped, and the exit
code is 1. With --force it is purged, too, unless it keeps changing hands: its holders
and waiters lose it, as with "fencelock break". Fences outside fencelock are not affected.

Up to 5,000 records of a lock are deleted at once. More go in batches, and nobody gets
the lock until all are gone. If that is interrupted, run the command again: the lock
stays closed until then, and a full store keeps its alarm.

It asks for confirmation on a terminal, and needs -y otherwise.`,
		Example: `  fencelock store purge orders/17
  fencelock store purge --prefix orders/2025/`,
		Args: app.Args(0, 1, "NAME or --prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			switch {
			case (len(args) == 1) == (prefix != ""):
				return app.Usagef(cmd, "want either NAME or --prefix")
			case prefix != "":
				o.Name, o.Prefix = prefix, true
				err = keys.CheckPrefix(prefix)
			case strings.HasSuffix(args[0], "/"):
				return app.Usagef(cmd, "%q is not a lock name; for all locks below it, pass --prefix %s", args[0], output.Visible(args[0]))
			default:
				o.Name = args[0]
				err = keys.CheckName(o.Name)
			}
			if err := cmp.Or(err, keys.CheckBreakReason(o.Break.Reason)); err != nil {
				return app.WithCommand(cmd, err)
			}
			if !o.yes && !a.CanAsk() {
				return app.Usagef(cmd, "there is no terminal to ask for confirmation; pass -y to delete the records")
			}
			return operate(a, o.run)(cmd, args)
		},
	}
	cmd.Flags().StringVar(&prefix, "prefix", "", "purge all names with this prefix; orders also matches orders2, but orders/ does not")
	cmd.Flags().BoolVar(&o.Force, "force", false, "also purge locks that are in use, and take them from their holders")
	cmd.Flags().StringVar(&o.Break.Reason, "reason", "the lock was purged", "with --force, the reason shown to holders and in the history")
	cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return cmd
}

func (o *purgeOptions) run(ctx context.Context, op operator, _ []string) error {
	o.Space = op.space
	o.Break.By = op.owner
	question := fmt.Sprintf("Permanently delete all records of the lock %q?", o.Name)
	if o.Prefix {
		question = fmt.Sprintf("Permanently delete the records of all locks that begin with %q?", o.Name)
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
	alarms, _ := op.cluster.Alarms(ctx) // only for a reminder
	full := slices.ContainsFunc(alarms, func(a admin.Alarm) bool { return a.Type == pb.AlarmType_NOSPACE })
	if err := op.print(purged{done.Keys, done.Records, append([]string{}, done.InUse...), full}); err != nil {
		return err
	}
	switch {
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

	full bool // the alarm NOSPACE is on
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
