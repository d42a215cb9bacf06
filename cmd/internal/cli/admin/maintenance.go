package admin

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

func NewDefragCommand(a *app.App) *cobra.Command {
	var now bool
	cmd := &cobra.Command{
		Use:   "defrag",
		Short: "Defragment the members' databases",
		Long: `Defragment the members' databases, to give unused space back to the disk. Members do
this by themselves (server --defrag); this command does it now. It goes from member to
member, followers first, and the leader hands over leadership before its turn. A member
does not answer while it is defragmented, and clients use the others meanwhile.

Members whose database is at least half full are skipped, unless --now is given.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: operate(a, func(ctx context.Context, op operator, _ []string) error {
			results, err := op.cluster.Defragment(ctx, now)
			if err != nil && len(results) == 0 {
				return err
			}
			return errors.Join(op.print(defragmentedOf(results)), err)
		}),
	}
	cmd.Flags().BoolVar(&now, "now", false, "defragment every member, however little space that frees")
	return cmd
}

// defragmentedMember is the result for one member.
type defragmentedMember struct {
	Name    string `json:"name"`
	Skipped bool   `json:"skipped"` // too little space would be freed
	Before  int64  `json:"before"`  // bytes
	After   int64  `json:"after"`
	Took    int64  `json:"took_ms"`
}

type defragmented []defragmentedMember

func defragmentedOf(results []admin.Defragmented) defragmented {
	list := defragmented{}
	for _, m := range results {
		list = append(list, defragmentedMember{Name: m.Name, Skipped: m.Skipped, Before: m.DBSize, After: m.After, Took: m.Took.Milliseconds()})
	}
	return list
}

func (d defragmented) Table(w io.Writer) {
	output.Row(w, "NAME", "BEFORE", "AFTER", "TOOK")
	for _, m := range d {
		took := (time.Duration(m.Took) * time.Millisecond).String()
		if m.Skipped {
			took = "skipped"
		}
		output.Row(w, output.Visible(m.Name), output.Bytes(m.Before), output.Bytes(m.After), took)
	}
}

func NewAlarmCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alarm",
		Short: "List and clear the alarms of members",
		Long: `List and clear the alarms of members.

  NOSPACE   the store is full (server --quota). Locks can still be released, and
            renewed with the TTL they have, but nothing can be written.
            "fencelock store" shows what fills it, and deletes that.
  CORRUPT   members have different data, and no majority says which is right.
            Start all members: the damaged one then stops, and the alarm ends.`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newAlarmListCommand(a), newAlarmClearCommand(a))
	return cmd
}

func newAlarmListCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the active alarms",
		Args:  app.Args(0, 0, "no arguments"),
		RunE: operate(a, func(ctx context.Context, op operator, _ []string) error {
			alarms, err := op.cluster.Alarms(ctx)
			if err != nil {
				return err
			}
			members, _ := op.cluster.LocalMembers(ctx) // otherwise they are shown by their IDs
			list := alarmList{}
			for _, raised := range alarms {
				member, _ := members.ByID(raised.MemberID)
				list = append(list, alarm{Kind: raised.Type.String(), MemberID: output.Hex(raised.MemberID), Member: member.Name})
			}
			return op.print(list)
		}),
	}
}

func newAlarmClearCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "clear",
		Short: "Free space in a full store and clear its alarm",
		Long: `Free space in a full store and clear its alarm: compact the history, and defragment the
members one by one, the leader last. The alarm stays if less than a tenth of the quota
is free after that, since it would soon be raised again. It also stays until an
interrupted "fencelock store purge" has been finished.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: operate(a, func(ctx context.Context, op operator, _ []string) error {
			results, err := op.cluster.ClearAlarms(ctx)
			if err != nil {
				return err
			}
			return op.print(defragmentedOf(results))
		}),
	}
}

type alarm struct {
	Kind     string `json:"alarm"`
	MemberID string `json:"member_id"` // in hex
	Member   string `json:"member"`
}

type alarmList []alarm

func (l alarmList) Table(w io.Writer) {
	output.Row(w, "ALARM", "MEMBER")
	for _, raised := range l {
		output.Row(w, raised.Kind, output.VisibleOr(raised.Member, raised.MemberID))
	}
}
