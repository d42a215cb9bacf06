package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/config"
)

// changeWait is the default timeout for a change of members: etcd requires that members
// have been connected for 5 s, and a learner has to catch up.
const changeWait = 30 * time.Second

func newMemberCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "member",
		Short: "List, add, remove and replace members",
		Long: `List, add, remove and replace members. A member is given by its name, its ID or its peer
address. If authentication is on, only root may change members.

To add a member, run "fencelock server --join" on its host.`,
		Args: noSuchCommand,
		RunE: commandMissing,
	}
	cmd.AddCommand(newMemberListCommand(a), newMemberAddCommand(a), newMemberPromoteCommand(a), newMemberRemoveCommand(a), newMemberReplaceCommand(a))
	return cmd
}

// changeOptions are the flags of commands that change the members.
type changeOptions struct {
	wait time.Duration
	yes  bool
}

func (o *changeOptions) addFlags(cmd *cobra.Command, asks bool) {
	o.wait = changeWait
	cmd.Flags().Var(&waitValue{to: &o.wait, given: true}, "wait", "how long to wait until the cluster allows the change")
	if asks {
		cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	}
}

// roster lists and changes the members of a cluster.
type roster struct {
	app    *app
	name   string // of the command
	etcd   *clientv3.Client
	change *members.Change
	cfg    config.Config
}

// withMembers calls f with a timeout of wait.
func (a *app) withMembers(cmd *cobra.Command, wait time.Duration, f func(context.Context, *roster) error) error {
	if wait <= 0 {
		return usagef(cmd, "--wait %v: want more than zero", wait)
	}
	return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), wait)
		defer cancel()
		r := &roster{app: a, name: commandName(cmd), etcd: c.Etcd(), cfg: cfg}
		r.change = members.NewChange(members.Config{Etcd: r.etcd, Waiting: func(reason string) { r.tell("waiting for " + reason) }})
		if err := f(ctx, r); err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		return nil
	})
}

// tell writes a line to standard error.
func (r *roster) tell(text string) { fmt.Fprintf(r.app.Stderr, "fencelock: %s: %s\n", r.name, text) }

func (r *roster) warn(list members.List) {
	if warning := list.TwoVoters(); warning != "" {
		r.tell("warning: " + warning)
	}
}

// find returns the member with a name, ID or peer address.
func (r *roster) find(ctx context.Context, who string) (members.Member, members.List, error) {
	list, err := r.change.List(ctx)
	if err != nil {
		return members.Member{}, list, err
	}
	m, ok := list.Find(who)
	if !ok {
		return m, list, fmt.Errorf("member %q: %w; \"fencelock member list\" shows all members", who, errNotFound)
	}
	return m, list, nil
}

// survey returns the state of every member, within DialTimeout.
func (r *roster) survey(ctx context.Context, list members.List) []members.State {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Client.DialTimeout)
	defer cancel()
	return members.Survey(ctx, r.etcd, list)
}

// remove removes a member through the others. It moves leadership first, to avoid an
// election.
func (r *roster) remove(ctx context.Context, states []members.State, m members.Member) (members.List, error) {
	if to, leads := members.Successor(states, m.ID); leads {
		moving, cancel := context.WithTimeout(ctx, r.cfg.Client.DialTimeout)
		leader := states[slices.IndexFunc(states, func(s members.State) bool { return s.ID == m.ID })]
		_ = members.MoveLeader(moving, r.etcd, leader, to) // if this fails, the leader can still be removed
		cancel()
	}
	var others []string
	for _, s := range states {
		if s.ID != m.ID && s.Reachable && !s.Learner {
			others = append(others, s.Endpoint)
		}
	}
	if len(others) > 0 {
		r.etcd.SetEndpoints(others...)
	}
	return r.change.Remove(ctx, m.ID)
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

func newMemberListCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the members and their state",
		Long: `List the members: their roles, whether they answer, and how many log entries they are
behind the leader. Without a quorum the list may be out of date, and the exit code is 1.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.withMembers(cmd, changeWait, func(ctx context.Context, r *roster) error { return r.list(ctx) })
		}),
	}
}

func (r *roster) list(ctx context.Context) error {
	asking, cancel := context.WithTimeout(ctx, r.cfg.Client.DialTimeout)
	defer cancel()
	list, err := r.change.List(asking)
	if err != nil {
		any, cancel := context.WithTimeout(ctx, r.cfg.Client.DialTimeout)
		defer cancel()
		var alone error
		if list, alone = members.Read(any, r.etcd, clientv3.WithSerializable()); alone != nil {
			return err
		}
		err = fmt.Errorf("no quorum; showing one member's view: %w", err)
	}
	return errors.Join(r.app.print(r.cfg.Output, statesOf(r.survey(ctx, list))), err)
}

func statesOf(survey []members.State) memberStates {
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

func roleOf(s members.State) string {
	switch {
	case s.Learner:
		return "learner"
	case s.Leader:
		return "leader"
	}
	return "voter"
}

func (list memberStates) table(w io.Writer) {
	row(w, "ID", "NAME", "PEER", "CLIENT", "ROLE", "STATE", "REVISION", "BEHIND", "DB SIZE")
	for _, m := range list {
		cells := []string{m.ID, visibleOr(m.Name, "-"), visible(strings.Join(m.Peers, ",")), visibleOr(strings.Join(m.Clients, ","), "-"), m.Role}
		if m.Reachable {
			row(w, slices.Concat(cells, []string{m.state(), strconv.FormatInt(m.Revision, 10), strconv.FormatUint(m.Behind, 10), bytesText(m.DBSize)})...)
			continue
		}
		row(w, slices.Concat(cells, []string{m.state(), "-", "-", "-"})...)
	}
}

func (m memberState) state() string {
	switch {
	case m.Name == "":
		return "not started"
	case !m.Reachable:
		return "unreachable"
	case len(m.Errors) > 0:
		return visible(strings.Join(m.Errors, "; "))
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

func newMemberPromoteCommand(a *app) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "promote NAME|ID",
		Short: "Make a learner a voting member",
		Long: `Make a learner a voting member, as soon as it has caught up with the leader. Members
started with "fencelock server --join" do this by themselves.`,
		Args: arguments(1, 1, "NAME or ID"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			return a.withMembers(cmd, o.wait, func(ctx context.Context, r *roster) error { return r.promote(ctx, args[0]) })
		}),
	}
	o.addFlags(cmd, false)
	return cmd
}

func (r *roster) promote(ctx context.Context, who string) error {
	m, _, err := r.find(ctx, who)
	if err != nil {
		return err
	}
	list, err := r.change.Promote(ctx, m.ID)
	if err != nil {
		return err
	}
	r.warn(list)
	return r.app.print(r.cfg.Output, changed{ID: m.Hex(), Name: m.Name, Change: "promoted"})
}

func (c changed) table(w io.Writer) {
	row(w, c.Change+" "+visibleOr(c.Name, "a member without a name")+", id "+c.ID+c.hint)
}

func newMemberRemoveCommand(a *app) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "remove NAME|ID",
		Short: "Remove a member for good",
		Long: `Remove a member for good, whether or not it is running. This is refused if the other members
would have no quorum. A leader hands over leadership first. The process of the removed
member exits by itself, and its data directory can be deleted.`,
		Args: arguments(1, 1, "NAME or ID"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			return a.withMembers(cmd, o.wait, func(ctx context.Context, r *roster) error { return r.removeOne(ctx, args[0], o) })
		}),
	}
	o.addFlags(cmd, true)
	return cmd
}

func (r *roster) removeOne(ctx context.Context, who string, o changeOptions) error {
	m, list, err := r.find(ctx, who)
	if err != nil {
		return err
	}
	states := r.survey(ctx, list)
	if err := members.CheckRemove(states, m.ID); err != nil {
		return fmt.Errorf("cannot remove member %s: %w", m, err)
	}
	if err := r.app.confirm(ctx, o.yes, fmt.Sprintf("Remove member %s (id %s) for good?", m, m.Hex())); err != nil {
		return err
	}
	if list, err = r.remove(ctx, states, m); err != nil {
		return err
	}
	r.warn(list)
	return r.app.print(r.cfg.Output, changed{ID: m.Hex(), Name: m.Name, Change: "removed", hint: "; its process exits by itself, and its data directory can be deleted"})
}
