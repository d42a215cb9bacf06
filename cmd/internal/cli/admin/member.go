package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

// changeWait is the default timeout for a change of members: etcd requires that members
// have been connected for 5 s, and a learner has to catch up.
const changeWait = 30 * time.Second

func NewMemberCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "member",
		Short: "List, add, remove and replace members",
		Long: `List, add, remove and replace members. A member is given by its name, its ID or its peer
address. If authentication is on, only root may change members.

To add a member, run "fencelock server --join" on its host.`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newMemberListCommand(a), newMemberAddCommand(a), newMemberPromoteCommand(a),
		newMemberRemoveCommand(a), newMemberReplaceCommand(a))
	return cmd
}

// changeOptions are the flags of commands that change the members.
type changeOptions struct {
	wait time.Duration
	yes  bool
}

func (o *changeOptions) addFlags(cmd *cobra.Command, asks bool) {
	o.wait = changeWait
	cmd.Flags().Var(&app.DurationValue{To: &o.wait, Given: true}, "wait", "how long to wait until the cluster allows the change")
	if asks {
		cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	}
}

// action is like operate, with the timeout of --wait.
func (o *changeOptions) action(a *app.App, run operation) app.Action {
	return func(cmd *cobra.Command, args []string) error {
		if o.wait <= 0 {
			return app.Usagef(cmd, "--wait %v: want more than zero", o.wait)
		}
		return operate(a, func(ctx context.Context, op operator, args []string) error {
			ctx, cancel := context.WithTimeout(ctx, o.wait)
			defer cancel()
			return run(ctx, op, args)
		})(cmd, args)
	}
}

func (op operator) warnIfTwoVoters(list admin.List) {
	if warning := list.TwoVoters(); warning != "" {
		op.report("warning: " + warning)
	}
}

// find returns the member with a name, ID or peer address.
func (op operator) find(ctx context.Context, who string) (admin.Member, admin.List, error) {
	list, err := op.cluster.Members(ctx)
	if err != nil {
		return admin.Member{}, list, err
	}
	m, ok := list.Find(who)
	if !ok {
		return m, list, fmt.Errorf("member %q: %w; \"fencelock member list\" shows all members", who, app.ErrNotFound)
	}
	return m, list, nil
}

// memberState is the state of one member in the output.
type memberState struct {
	ID        string   `json:"id"`   // in hex, as in etcdctl
	Name      string   `json:"name"` // empty: the member was added but has never run
	Peers     []string `json:"peer_urls"`
	Clients   []string `json:"client_urls"`
	Role      string   `json:"role"` // "leader", "voter" or "learner"
	Reachable bool     `json:"reachable"`
	Revision  int64    `json:"revision,string"`    // of its own data
	Behind    uint64   `json:"raft_behind,string"` // log entries that the leader has applied and this member has not
	DBSize    int64    `json:"db_size"`            // bytes on disk
	Version   string   `json:"version"`
	Errors    []string `json:"errors"`
}

type memberStates []memberState

func newMemberListCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the members and their state",
		Long: `List the members: their roles, whether they answer, and how many log entries they are
behind the leader. Without a quorum the list may be out of date, and the exit code is 1.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: operate(a, listMembers),
	}
}

func listMembers(ctx context.Context, op operator, _ []string) error {
	bounded, cancel := context.WithTimeout(ctx, op.cfg.Client.RequestTimeout)
	defer cancel()
	list, err := op.cluster.Members(bounded)
	if err != nil {
		local, localErr := op.cluster.LocalMembers(ctx)
		if localErr != nil {
			return err
		}
		list = local
		err = fmt.Errorf("no quorum; showing one member's view: %w", err)
	}
	return errors.Join(op.print(statesOf(op.cluster.Survey(ctx, list))), err)
}

func statesOf(survey []admin.State) memberStates {
	var led uint64
	for _, s := range survey {
		if s.Leader {
			led = max(led, s.Index)
		}
	}
	list := memberStates{}
	for _, s := range survey {
		list = append(list, memberState{
			ID: s.Hex(), Name: s.Name, Peers: s.Peers, Clients: append([]string{}, s.Clients...), Role: roleOf(s),
			Reachable: s.Reachable, Revision: s.Revision, Behind: led - min(s.Index, led),
			DBSize: s.DBSize, Version: s.Version, Errors: append([]string{}, s.Errors...),
		})
	}
	return list
}

func roleOf(s admin.State) string {
	switch {
	case s.Learner:
		return "learner"
	case s.Leader:
		return "leader"
	}
	return "voter"
}

func (list memberStates) Table(w io.Writer) {
	output.Row(w, "NAME", "ROLE", "STATE", "BEHIND", "ID", "PEER", "CLIENT",
		output.Optional("REVISION"), output.Optional("DB SIZE"))
	for _, m := range list {
		peers := output.Visible(strings.Join(m.Peers, ","))
		clients := output.VisibleOr(strings.Join(m.Clients, ","), "-")
		behind, revision, size := "-", "-", "-"
		if m.Reachable {
			behind = strconv.FormatUint(m.Behind, 10)
			revision = strconv.FormatInt(m.Revision, 10)
			size = output.Bytes(m.DBSize)
		}
		output.Row(w, output.VisibleOr(m.Name, "-"), m.Role, m.state(), behind, m.ID, peers, clients, revision, size)
	}
}

func (m memberState) state() string {
	switch {
	case m.Name == "":
		return "not started"
	case !m.Reachable:
		return "unreachable"
	case len(m.Errors) > 0:
		return output.Visible(strings.Join(m.Errors, "; "))
	}
	return "ok"
}

// changed is a member after a change.
type changed struct {
	ID     string `json:"id"`
	Name   string `json:"name"`
	Change string `json:"change"` // "promoted" or "removed"
	hint   string
}

func newMemberPromoteCommand(a *app.App) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "promote NAME|ID",
		Short: "Make a learner a voting member",
		Long: `Make a learner a voting member, as soon as it has caught up with the leader. Members
started with "fencelock server --join" do this by themselves.`,
		Args: app.Args(1, 1, "NAME or ID"),
		RunE: o.action(a, func(ctx context.Context, op operator, args []string) error { return op.promote(ctx, args[0]) }),
	}
	o.addFlags(cmd, false)
	return cmd
}

func (op operator) promote(ctx context.Context, who string) error {
	m, _, err := op.find(ctx, who)
	if err != nil {
		return err
	}
	list, err := op.cluster.Promote(ctx, m.ID)
	if err != nil {
		return err
	}
	op.warnIfTwoVoters(list)
	return op.print(changed{ID: m.Hex(), Name: m.Name, Change: "promoted"})
}

func (c changed) Table(w io.Writer) {
	output.Row(w, c.Change+" "+output.VisibleOr(c.Name, "a member without a name")+", id "+c.ID+c.hint)
}

func newMemberRemoveCommand(a *app.App) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "remove NAME|ID",
		Short: "Remove a member for good",
		Long: `Remove a member for good, whether or not it is running. This is refused if the other members
would have no quorum. A leader hands over leadership first. The process of the removed
member exits by itself, and its data directory can be moved away.`,
		Args: app.Args(1, 1, "NAME or ID"),
		RunE: o.action(a, func(ctx context.Context, op operator, args []string) error { return op.remove(ctx, args[0], o) }),
	}
	o.addFlags(cmd, true)
	return cmd
}

func (op operator) remove(ctx context.Context, who string, o changeOptions) error {
	m, list, err := op.find(ctx, who)
	if err != nil {
		return err
	}
	if err := admin.CheckRemove(op.cluster.Survey(ctx, list), m.ID); err != nil {
		return fmt.Errorf("cannot remove member %s: %w", m, err)
	}
	if err := op.Confirm(ctx, o.yes, fmt.Sprintf("Remove member %s (id %s) for good?", m, m.Hex())); err != nil {
		return err
	}
	list, err = op.cluster.Remove(ctx, m.ID)
	if err != nil {
		return err
	}
	op.warnIfTwoVoters(list)
	const hint = "; its process exits by itself, and its data directory can be moved away"
	return op.print(changed{ID: m.Hex(), Name: m.Name, Change: "removed", hint: hint})
}
