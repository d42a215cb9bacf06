package cli

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/upkeep"
	"github.com/fencelock/fencelock/config"
)

// defragShare is the free share of a database above which it is defragmented. The
// members' own schedule uses the same value.
const defragShare = 0.5

func newDefragCommand(a *app) *cobra.Command {
	var now bool
	cmd := &cobra.Command{
		Use:   "defrag",
		Short: "Defragment the members' databases",
		Long: `Defragment the members' databases, to give unused space back to the disk. Members do
this by themselves (server --defrag); this command does it now. It goes from member to
member, followers first, and the leader hands over leadership before its turn. A member
does not answer while it is defragmented, and clients use the others meanwhile.

Members whose database is at least half full are skipped, unless --now is given.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				least := defragShare
				if now {
					least = 0
				}
				list := defragmented{}
				err := upkeep.Defragment(cmd.Context(), c.Etcd(), least, list.add)
				if len(list) > 0 || err == nil {
					if printed := a.print(cfg.Output, list); err == nil {
						err = printed
					}
				}
				if err != nil {
					return explainAuth(err, fmt.Errorf("defrag: %w", err))
				}
				return nil
			})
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

func (d *defragmented) add(m upkeep.Defragmented) {
	*d = append(*d, defragmentedMember{m.Name, m.Skipped, m.DBSize, m.After, m.Took.Milliseconds()})
}

func (d defragmented) table(w io.Writer) {
	row(w, "NAME", "BEFORE", "AFTER", "TOOK")
	for _, m := range d {
		took := (time.Duration(m.Took) * time.Millisecond).String()
		if m.Skipped {
			took = "skipped"
		}
		row(w, visible(m.Name), bytesText(m.Before), bytesText(m.After), took)
	}
}

func newAlarmCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alarm",
		Short: "List and clear the alarms of members",
		Long: `List and clear the alarms of members.

  NOSPACE   the store is full (server --quota). Locks can still be released, and
            renewed with the TTL they have, but nothing can be written.
            "fencelock store" shows what fills it, and deletes that.
  CORRUPT   two members have different data. Replace the one that is named.`,
		Args: noSuchCommand,
		RunE: commandMissing,
	}
	cmd.AddCommand(newAlarmListCommand(a), newAlarmClearCommand(a))
	return cmd
}

func newAlarmListCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the active alarms",
		Args:  arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				alarms, err := upkeep.Alarms(cmd.Context(), c.Etcd())
				if err != nil {
					return explainAuth(err, fmt.Errorf("alarm list: %w", err))
				}
				names := memberNames(cmd.Context(), c.Etcd())
				list := alarmList{}
				for _, raised := range alarms {
					list = append(list, alarm{raised.Alarm.String(), hex(raised.MemberID), names[hex(raised.MemberID)]})
				}
				return a.print(cfg.Output, list)
			})
		}),
	}
}

func newAlarmClearCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "clear",
		Short: "Free space in a full store and clear its alarm",
		Long: `Free space in a full store and clear its alarm: compact the history, and defragment the
members one by one, the leader last. The alarm stays if less than a tenth of the quota
is free after that, since it would soon be raised again.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				list := defragmented{}
				if err := upkeep.Clear(cmd.Context(), c.Etcd(), list.add); err != nil {
					return explainAuth(err, fmt.Errorf("alarm clear: %w", err))
				}
				return a.print(cfg.Output, list)
			})
		}),
	}
}

type alarm struct {
	Kind     string `json:"alarm"`
	MemberID string `json:"member_id"` // in hex
	Member   string `json:"member"`
}

type alarmList []alarm

func (l alarmList) table(w io.Writer) {
	row(w, "ALARM", "MEMBER")
	for _, raised := range l {
		row(w, raised.Kind, visibleOr(raised.Member, raised.MemberID))
	}
}
