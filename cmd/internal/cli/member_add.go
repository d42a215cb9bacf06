package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cluster/certs"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/config"
)

// added is the result of adding a learner, which has not been started yet.
type added struct {
	ID      string   `json:"id"`
	Peers   []string `json:"peer_urls"`
	Command string   `json:"command"` // to run on the new host
}

func newMemberAddCommand(a *app) *cobra.Command {
	var o changeOptions
	cmd := &cobra.Command{
		Use:   "add PEER-ADDRESS",
		Short: "Add a learner, and print the command that starts it",
		Long: `Add a learner, and print the command that starts it on its host. Usually "fencelock
server --join" on that host is enough, because it also adds the member.`,
		Args: arguments(1, 1, "PEER-ADDRESS"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			return a.withMembers(cmd, o.wait, func(ctx context.Context, r *roster) error {
				list, err := r.change.List(ctx)
				if err != nil {
					return err
				}
				peers, err := peerURLs(list, args[0])
				if err != nil {
					return &usageError{err: err}
				}
				return r.add(ctx, list, peers, members.Member{})
			})
		}),
	}
	o.addFlags(cmd, false)
	return cmd
}

// peerURLs returns addresses as URLs. The default scheme is the other members'.
func peerURLs(list members.List, addresses string) ([]string, error) {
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
// before is the member that it replaces, if any.
func (r *roster) add(ctx context.Context, list members.List, peers []string, before members.Member) error {
	if there, ok := list.At(peers); ok && there.Name != "" {
		return fmt.Errorf("%s is the address of member %q; to replace that member, run \"fencelock member replace %s\"", strings.Join(peers, ","), there.Name, there.Name)
	}
	m, list, err := r.change.AddLearner(ctx, peers)
	if err != nil {
		return err
	}
	command := joinCommand(r.survey(ctx, list), m, before) + secureFlags(r.cfg.Client, m)
	return r.app.print(r.cfg.Output, added{ID: m.Hex(), Peers: m.Peers, Command: command})
}

// joinCommand returns the command that starts an added learner.
func joinCommand(states []members.State, m, before members.Member) string {
	var via []string
	for _, s := range states {
		if s.Reachable && !s.Learner {
			via = append(via, s.Clients...)
		}
	}
	words := []string{"fencelock", "server", "--join", strings.Join(via, ","), "--advertise-peer", strings.Join(m.Peers, ",")}
	if before.Name != "" && !strings.HasSuffix(m.Peers[0], "://"+before.Name) {
		words = append(words, "--name", visible(before.Name))
	}
	if at := listenable(before.Clients); at != "" {
		words = append(words, "--listen-client", at)
	}
	return strings.Join(words, " ")
}

// secureFlags returns the flags for a cluster with TLS or users: this command's own for the
// connection to the cluster, and the files that "cert create" made for the new member.
func secureFlags(c config.Client, m members.Member) string {
	flags := ""
	for _, f := range [][2]string{{"user", c.User}, {"cacert", c.CACert}, {"cert", c.Cert}, {"key", c.Key}} {
		if f[1] != "" {
			flags += " --" + f[0] + " " + shellWord(f[1])
		}
	}
	peer, err := url.Parse(m.Peers[0])
	if err != nil {
		return flags
	}
	dir := filepath.Dir(c.CACert)
	file := filepath.Join(dir, strings.ReplaceAll(peer.Hostname(), ":", "-"))
	own := certs.Made{Cert: file + ".pem", Key: file + ".key"}
	if c.CACert != "" {
		asked := c.CACert
		if c.Cert == "" {
			asked = "" // the members do not require client certificates
		}
		flags += sideFlags("client", own, asked)
	}
	if peer.Scheme == "https" {
		asPeer := certs.Made{Cert: file + "-peer.pem", Key: file + "-peer.key"}
		flags += sideFlags("peer", asPeer, filepath.Join(dir, "peer-ca.pem"))
	}
	jwt := filepath.Join(dir, "jwt.key") // members do not report whether they use one
	if _, err := os.Stat(jwt); err == nil && c.CACert != "" {
		flags += " --auth-jwt-key " + shellWord(jwt)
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

func (a added) table(w io.Writer) {
	row(w, "added learner "+a.ID+" at "+strings.Join(a.Peers, ","))
	row(w, `Run this on the new member's host, with an empty DIR and that host's certificates. It prints "ready" once the member can vote.`)
	row(w, "Make sure that its settings match the other members', especially --auth-jwt-key, --heartbeat and --election.")
	row(w, a.Command+" --data-dir DIR")
}

// replaceOptions are the flags of member replace.
type replaceOptions struct {
	changeOptions
	peer  string
	force bool
}

func newMemberReplaceCommand(a *app) *cobra.Command {
	var o replaceOptions
	cmd := &cobra.Command{
		Use:   "replace NAME|ID",
		Short: "Replace a dead member whose data is lost",
		Long: `Replace a dead member whose data is lost: remove it, add a new one as a learner, and
print the command that starts the new one, with an empty data directory. The new member has
the peer address of the old one, unless --peer is given.

If the command is interrupted, run it again.`,
		Args: arguments(1, 1, "NAME or ID"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			return a.withMembers(cmd, o.wait, func(ctx context.Context, r *roster) error { return r.replace(ctx, args[0], o) })
		}),
	}
	o.addFlags(cmd, true)
	cmd.Flags().StringVar(&o.peer, "peer", "", "peer address of the new member (default: that of the old one)")
	cmd.Flags().BoolVar(&o.force, "force", false, "replace a member that is still running")
	return cmd
}

func (r *roster) replace(ctx context.Context, who string, o replaceOptions) error {
	list, err := r.change.List(ctx)
	if err != nil {
		return err
	}
	old, there := list.Find(who)
	if !there {
		return r.resumeReplace(ctx, list, who, o)
	}
	peers := old.Peers
	if o.peer != "" {
		if peers, err = peerURLs(list, o.peer); err != nil {
			return &usageError{err: err}
		}
	}
	if old.Name == "" && slices.Equal(old.Peers, peers) { // the replacement exists, because this command was interrupted before
		return r.add(ctx, list, peers, old)
	}
	if err := r.retire(ctx, list, old, peers, o); err != nil {
		return err
	}
	if list, err = r.change.List(ctx); err != nil {
		return err
	}
	return r.add(ctx, list, peers, old)
}

// retire checks everything and removes the old member.
func (r *roster) retire(ctx context.Context, list members.List, old members.Member, peers []string, o replaceOptions) error {
	if other, taken := list.At(peers); taken && other.ID != old.ID {
		return fmt.Errorf("%s is the address of member %s; pass another --peer", strings.Join(peers, ","), other)
	}
	states := r.survey(ctx, list)
	for _, s := range states {
		if s.ID == old.ID && s.Reachable && !o.force {
			return fmt.Errorf("member %s is alive and answers at %s; to move it to another host, let the new one join and remove this one; --force replaces it anyway", old, s.Endpoint)
		}
	}
	if err := members.CheckRemove(states, old.ID); err != nil {
		return fmt.Errorf("cannot replace member %s: %w", old, err)
	}
	if err := r.app.confirm(ctx, o.yes, fmt.Sprintf("Replace member %s (id %s) with an empty one at %s?", old, old.Hex(), strings.Join(peers, ","))); err != nil {
		return err
	}
	r.tell(fmt.Sprintf("removing %s; if this is interrupted, finish it with: fencelock member replace %s --peer %s", old, visible(old.Name), strings.Join(peers, ",")))
	_, err := r.remove(ctx, states, old)
	return err
}

// resumeReplace continues an interrupted replacement: the old member is no longer in the
// list. If its name was only misspelt, etcd refuses the new member.
func (r *roster) resumeReplace(ctx context.Context, list members.List, who string, o replaceOptions) error {
	peers, err := peerURLs(list, cmp.Or(o.peer, who))
	if err != nil {
		return fmt.Errorf("member %q: %w; \"fencelock member list\" shows all members; if it was already removed, pass the new member's address with --peer", who, errNotFound)
	}
	r.tell(fmt.Sprintf("no member %q: assuming that it was already removed", who))
	return r.add(ctx, list, peers, members.Member{})
}
