package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
)

// lockState is the state of a lock in the output.
type lockState struct {
	Name     string  `json:"name"`
	Holders  []claim `json:"holders"`
	Waiters  []claim `json:"waiters"`         // in the order of the queue
	Revision int64   `json:"revision,string"` // of the store at the time of reading

	now time.Time
}

type lockStates []lockState

func newLocksCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "locks [PREFIX]",
		Short: "List the locks that are held",
		Long: `List the locks that are held, or only those whose names begin with PREFIX. CLAIMED is
when the holder asked for the lock; TTL LEFT is how long its session lives if it is
not renewed. "-o json" lists the waiters, too; "fencelock inspect NAME" explains one
lock.`,
		Args: arguments(0, 1, "at most PREFIX"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				list, err := readLocks(cmd.Context(), c, prefix)
				if err != nil {
					return err
				}
				return a.print(cfg.Output, list)
			})
		}),
	}
}

func readLocks(ctx context.Context, c *client.Client, prefix string) (lockStates, error) {
	now := time.Now()
	var found []client.LockInfo
	var holders []client.Claim
	for info, err := range c.Locks(ctx, prefix) {
		if errors.Is(err, rpctypes.ErrPermissionDenied) {
			return nil, fmt.Errorf("%w. To list what this user may see, give its prefix, as in: fencelock locks orders/", err)
		}
		if err != nil {
			return nil, err
		}
		found, holders = append(found, info), append(holders, info.Holders...)
	}
	list, sessions := lockStates{}, diagnose.Sessions(ctx, c, holders, nil)
	for _, info := range found {
		list = append(list, lockStateOf(info, now, sessions))
	}
	return list, nil
}

func lockStateOf(info client.LockInfo, now time.Time, sessions map[int64]diagnose.Session) lockState {
	return lockState{info.Name, claimsOf(info.Holders, sessions), claimsOf(info.Waiters, sessions), info.Revision, now}
}

func (list lockStates) table(w io.Writer) {
	row(w, "NAME", "TOKEN", "HOLDER", "CLAIMED", "TTL LEFT", "WAITERS", "LABELS")
	for _, l := range list {
		for _, h := range l.Holders {
			row(w, visible(l.Name), h.Token.String(), h.who(), h.age(l.now), h.left(), strconv.Itoa(len(l.Waiters)), h.notes())
		}
	}
}

// claim is a claim in the output.
type claim struct {
	Token  fencing.Token     `json:"token"`
	Owner  string            `json:"owner"` // empty for other etcd clients
	Key    string            `json:"key"`   // etcd key
	Mode   string            `json:"mode"`
	Kind   string            `json:"kind,omitempty"` // empty for a session's claim
	Reason string            `json:"reason,omitempty"`
	Since  time.Time         `json:"since,omitzero"` // when the claim was put, by its owner's clock
	Labels map[string]string `json:"labels,omitempty"`
	Lease  string            `json:"lease"` // in hex, as in etcdctl; "0": the claim never expires
	diagnose.Session
}

func claimOf(c client.Claim) claim {
	return claim{c.Token, c.Owner, c.Key, c.Mode, c.Kind, c.Reason, c.Since, c.Labels, strconv.FormatInt(c.Lease, 16), diagnose.Session{}}
}

// claimsOf converts claims for the output. It adds the state of their sessions, which are
// given by lease.
func claimsOf(claims []client.Claim, sessions map[int64]diagnose.Session) []claim {
	list := []claim{}
	for _, c := range claims {
		one := claimOf(c)
		one.Session = sessions[c.Lease]
		list = append(list, one)
	}
	return list
}

// who returns the owner's name.
func (c claim) who() string {
	if c.Owner == "" {
		return "unnamed, key " + visible(c.Key)
	}
	return visible(c.Owner)
}

// notes returns the labels, after the kind and the reason in brackets if the claim is not a
// session's. A label with a bracket is quoted, so that it cannot pass for a kind.
func (c claim) notes() string {
	var parts []string
	switch {
	case c.Reason != "":
		parts = append(parts, "["+c.Kind+": "+visible(c.Reason)+"]")
	case c.Kind != "":
		parts = append(parts, "["+c.Kind+"]")
	}
	for _, key := range slices.Sorted(maps.Keys(c.Labels)) {
		label := key + "=" + c.Labels[key]
		if strings.Contains(label, "[") {
			label = strconv.Quote(label)
		} else {
			label = visible(label)
		}
		parts = append(parts, label)
	}
	return strings.Join(parts, " ")
}

// age returns how long ago the claim was put, by its owner's clock, which may be ahead.
func (c claim) age(now time.Time) string {
	if c.Since.IsZero() {
		return "?"
	}
	return max(now.Sub(c.Since), 0).Round(time.Second).String() + " ago"
}

// left returns the time until the session ends.
func (c claim) left() string {
	switch c.State {
	case diagnose.Alive:
		return strconv.FormatInt(c.Left, 10) + "s of " + strconv.FormatInt(c.TTL, 10) + "s"
	case diagnose.None:
		return "for ever"
	case diagnose.Ended:
		return "ended"
	}
	return "?"
}

// checked is the result of "check": a sequencer that belongs to the current holder.
type checked struct {
	Sequencer fencing.Sequencer `json:"sequencer"`
	Lock      string            `json:"lock"`
	Token     fencing.Token     `json:"token"`
	Held      bool              `json:"held"`
}

func newCheckCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "check SEQUENCER",
		Short: "Check whether a sequencer is the current holder's",
		Long: `Check whether a sequencer is the current holder's. The exit code is 0 if it is, and 3
if not. The answer may be out of date when it arrives: only a fence protects data.`,
		Args: arguments(1, 1, "SEQUENCER"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			seq, err := fencing.ParseSequencer(args[0])
			if err != nil {
				return misuse(cmd, err)
			}
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				if err := c.Check(cmd.Context(), seq); err != nil {
					return err
				}
				return a.print(cfg.Output, checked{Sequencer: seq, Lock: seq.Lock, Token: seq.Token, Held: true})
			})
		}),
	}
}

func (c checked) table(w io.Writer) { row(w, c.Sequencer.String()+" holds the lock") }

// claimRows writes the rows for a queue: first the holders, then the waiters.
func claimRows(w io.Writer, now time.Time, holders, waiters []claim) {
	if len(holders)+len(waiters) == 0 {
		return
	}
	row(w, "")
	row(w, "POSITION", "TOKEN", "OWNER", "MODE", "CLAIMED", "TTL LEFT", "LABELS")
	for i, c := range append(holders[:len(holders):len(holders)], waiters...) {
		place := "holds"
		if i >= len(holders) {
			place = strconv.Itoa(i-len(holders)+1) + "."
		}
		row(w, place, c.Token.String(), c.who(), c.Mode, c.age(now), c.left(), c.notes())
	}
}

// whoOr returns the owner's name, or nobody if the claim has none.
func (c claim) whoOr(nobody string) string {
	if c.Owner == "" {
		return nobody
	}
	return visible(c.Owner)
}
