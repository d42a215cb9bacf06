package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/shell"
)

// added is the result of adding a learner, which has not been started yet.
type added struct {
	ID      string   `json:"id"`
	Peers   []string `json:"peer_urls"`
	Command string   `json:"command"` // the command to run on the new host

	sameAddress bool // the learner takes over a replaced member's address, so that member's usual command starts it
}

func newMemberAddCommand(a *app.App) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "add PEER-ADDRESS",
		Short: "Add a learner, and print the command that starts it",
		Long: `Add a learner (a member that does not vote yet), and print the command that starts it on
its host. You rarely need this command, because "fencelock server --join" also adds the member.`,
		Example: `  fencelock member add d.example:2380`,
		Args:    app.Args(1, 1, "PEER-ADDRESS"),
		RunE: o.action(a, func(ctx context.Context, op operator, args []string) error {
			list, err := op.cluster.Members(ctx)
			if err != nil {
				return err
			}
			peers, err := peerURLs(list, args[0])
			if err != nil {
				return &app.UsageError{Err: err}
			}
			return op.add(ctx, list, peers, admin.Member{})
		}),
	}
	o.addFlags(cmd, false)
	return cmd
}

// peerURLs converts comma-separated addresses to URLs. An address without a scheme gets the one that the other members use.
func peerURLs(list admin.List, addresses string) ([]string, error) {
	scheme := "http"
	if len(list.Members) > 0 && strings.HasPrefix(list.Members[0].Peers[0], "https:") {
		scheme = "https"
	}

	var urls []string
	for address := range strings.SplitSeq(addresses, ",") {
		if !strings.Contains(address, "://") {
			address = scheme + "://" + address
		}
		u, err := config.ParseAddress(address)
		if err != nil {
			return nil, fmt.Errorf("peer address %w", err)
		}
		urls = append(urls, u.Scheme+"://"+u.Host)
	}
	return urls, nil
}

// add adds a learner with these peer URLs, unless it exists, and prints how to start it.
// replaced is the member that the learner replaces, if any.
func (op operator) add(ctx context.Context, list admin.List, peers []string, replaced admin.Member) error {
	if there, ok := list.At(peers); ok && there.Name != "" {
		return fmt.Errorf("%s is the address of member %q; to replace that member, run \"fencelock member replace %s\"",
			strings.Join(peers, ","), there.Name, there.Name)
	}

	m, list, err := op.cluster.AddLearner(ctx, peers)
	if err != nil {
		return err
	}

	command := joinCommand(op.cluster.Survey(ctx, list), m, replaced) + secureFlags(op.cfg.Client, m)
	return op.print(added{ID: m.Hex(), Peers: m.Peers, Command: command, sameAddress: slices.Equal(replaced.Peers, peers)})
}

// joinCommand returns the command that starts an added learner.
func joinCommand(states []admin.State, m, replaced admin.Member) string {
	var via []string
	for _, s := range states {
		if s.Reachable && !s.Learner {
			via = append(via, s.Clients...)
		}
	}

	words := []string{"fencelock", "server", "--join", strings.Join(via, ","), "--advertise-peer", strings.Join(m.Peers, ",")}
	if replaced.Name != "" && !strings.HasSuffix(m.Peers[0], "://"+replaced.Name) {
		words = append(words, "--name", output.Visible(replaced.Name))
	}
	if at := listenable(replaced.Clients); at != "" {
		words = append(words, "--listen-client", at)
	}
	return strings.Join(words, " ")
}

// secureFlags returns the join command's flags for a cluster with TLS or users. That command runs on another host,
// where local paths mean nothing, so the flags name the directory that the manual uses.
func secureFlags(c config.Client, m admin.Member) string {
	flags := ""
	if c.User != "" {
		flags += " --user " + shell.Quote(c.User)
	}
	if (c.TLSDir != "" || c.CACert != "") && strings.HasPrefix(m.Peers[0], "https:") {
		flags += " --tls-dir " + memberTLSDir
	}
	return flags
}

// listenable returns the addresses in urls, or "" if one has a host name: in that case,
// the address on which the member listened is unknown.
func listenable(urls []string) string {
	var list []string
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil {
			return ""
		}
		if _, err := netip.ParseAddr(u.Hostname()); err != nil {
			return ""
		}
		list = append(list, net.JoinHostPort(u.Hostname(), u.Port()))
	}
	return strings.Join(list, ",")
}

func (a added) Table(w io.Writer) {
	output.Row(w, "added learner "+a.ID+" at "+strings.Join(a.Peers, ","))
	if a.sameAddress {
		fmt.Fprint(w, "\nNow start the member on its host as usual, but with an empty data directory. With systemd:\n\n"+
			"  systemctl restart fencelock\n\n"+
			"If you have no such service, use the command below instead.\n")
	}

	fmt.Fprint(w, "\nThis command starts the new member on its host. Replace DIR with an empty directory. The member\n"+
		"needs its own certificates, if any, and the same settings as the other members, especially for TLS,\n"+
		"--auth-jwt-key, --quota, --heartbeat and --election. It prints \"ready\" when it can vote. Until then,\n"+
		"it also needs an administrator's certificate or password if authentication is on.\n\n")
	output.Row(w, a.Command+" --data-dir DIR")
}

// replaceOptions are the flags of member replace.
type replaceOptions struct {
	changeOptions
	peer  string
	force bool
}

func newMemberReplaceCommand(a *app.App) *cobra.Command {
	var o replaceOptions
	cmd := &cobra.Command{
		Use:   "replace NAME|ID",
		Short: "Replace a dead member whose data is lost",
		Long: `Replace a dead member whose data is lost. The command removes the old member and adds a new
one at the same peer address. When it is done, start the new member on its host as usual,
for example with systemctl, but with an empty data directory. It copies the data from the
other members.

To give the new member a different address, pass --peer and start the member with the
command shown in the output.

The old member's copy of the lock history is lost. Events from before the replacement
remain available only from the other members (docs/operations/history.md).

If the command is interrupted, run it again.`,
		Example: `  fencelock member replace c.example:2380`,
		Args:    app.Args(1, 1, "NAME or ID"),
		RunE:    o.action(a, func(ctx context.Context, op operator, args []string) error { return op.replace(ctx, args[0], o) }),
	}

	o.addFlags(cmd, true)
	cmd.Flags().StringVar(&o.peer, "peer", "", "peer address of the new member (default: the old member's address)")
	cmd.Flags().BoolVar(&o.force, "force", false, "replace a member that is still running")
	return cmd
}

func (op operator) replace(ctx context.Context, who string, o replaceOptions) error {
	list, err := op.cluster.Members(ctx)
	if err != nil {
		return err
	}
	old, there := list.Find(who)
	if !there {
		return op.resumeReplace(ctx, list, who, o)
	}

	peers := old.Peers
	if o.peer != "" {
		if peers, err = peerURLs(list, o.peer); err != nil {
			return &app.UsageError{Err: err}
		}
	}
	if old.Name == "" && slices.Equal(old.Peers, peers) { // the replacement exists, because this command was interrupted before
		return op.add(ctx, list, peers, old)
	}

	if err := op.removeReplaced(ctx, list, old, peers, o); err != nil {
		return err
	}
	if list, err = op.cluster.Members(ctx); err != nil {
		return err
	}
	return op.add(ctx, list, peers, old)
}

// removeReplaced checks that the replacement is safe, asks for confirmation, and removes the old member.
func (op operator) removeReplaced(ctx context.Context, list admin.List, old admin.Member, peers []string, o replaceOptions) error {
	if other, taken := list.At(peers); taken && other.ID != old.ID {
		return fmt.Errorf("%s is the address of member %s; pass another --peer", strings.Join(peers, ","), other)
	}

	states := op.cluster.Survey(ctx, list)
	for _, s := range states {
		if s.ID == old.ID && s.Reachable && !o.force {
			return fmt.Errorf("member %s is alive and answers at %s; "+
				"to move it to another host, let the new one join and remove this one; --force replaces it anyway", old, s.Endpoint)
		}
	}
	if err := admin.CheckRemove(states, old.ID); err != nil {
		return fmt.Errorf("cannot replace member %s: %w", old, err)
	}

	question := fmt.Sprintf("Replace member %s (id %s) with an empty one at %s?", old, old.Hex(), strings.Join(peers, ","))
	if err := op.Confirm(ctx, o.yes, question); err != nil {
		return err
	}

	resume := fmt.Sprintf("fencelock member replace %s --peer %s", output.Visible(old.Name), strings.Join(peers, ","))
	_, err := op.cluster.Remove(ctx, old.ID)
	switch {
	case err == nil:
		op.report(fmt.Sprintf("removed %s; if this is interrupted, finish it with: %s", old, resume))
	case errors.Is(err, fencing.ErrUncertain), ctx.Err() != nil:
		return fmt.Errorf("%w; to finish the replacement, run: %s", err, resume)
	}
	return err
}

// resumeReplace continues an interrupted replacement: the old member is no longer in the
// list. If its name was merely misspelled, etcd refuses the new member.
func (op operator) resumeReplace(ctx context.Context, list admin.List, who string, o replaceOptions) error {
	peers, err := peerURLs(list, cmp.Or(o.peer, who))
	if err != nil {
		return fmt.Errorf("member %q: %w; \"fencelock status\" shows all members; "+
			"if it was already removed, pass the new member's address with --peer", who, app.ErrNotFound)
	}
	op.report(fmt.Sprintf("no member %q: assuming that it was already removed", who))
	return op.add(ctx, list, peers, admin.Member{})
}
