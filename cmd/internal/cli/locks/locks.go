package locks

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// listedLock is a lock or semaphore in the result of "locks".
type listedLock struct {
	diagnose.Lock
	IsSemaphore bool   `json:"semaphore,omitempty"`
	WhyStuck    string `json:"why_stuck,omitempty"`
}

// lockList is the result of "locks".
type lockList []listedLock

const (
	// searchTimeout bounds the search for deadlocks, which starts again from each lock that has waiters.
	searchTimeout = 2 * time.Second

	// maxExplained is the maximum number of stuck locks that the list explains.
	maxExplained = 10
)

// seeAllLocks is the advice for someone who has tried a verb such as "list".
const seeAllLocks = `to list all locks and semaphores, run "fencelock locks"`

// NewLocksCommand returns "fencelock locks".
func NewLocksCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "locks [PREFIX]",
		Short: "List the locks and semaphores that are held",
		Long: `List the holders of all locks and semaphores that you may read, or of those whose names
begin with PREFIX.

STATE is one of:
  held      an exclusive lock
  shared    a shared lock
  permit    a semaphore permit
  leader    the leader of an election; its waiters are on standby
  worker    a worker in a group that shares partitions
  STUCK     others are waiting, and the holder has stopped renewing its session,
            never expires, or is in a deadlock with other listed locks

A holder that hangs but keeps renewing is not marked STUCK, so check any wait that seems
too long.

WAITERS leaves out goroutines that wait behind another one in their own process.
CLAIMED is when the holder requested the lock. TTL LEFT is the time until its session
expires, unless it is renewed. Use "-o json" to list the waiters too, and "fencelock
inspect NAME" for the details of one lock.`,
		Example: `  fencelock locks
  fencelock locks orders/ -o json`,
		Args:   app.Args(0, 1, "at most PREFIX"),
		PreRun: a.WarnOfVerb(seeAllLocks),
		RunE:   runList(a, "no lock or semaphore is held", readLocks),
	}
}

// runList returns the action of a command that takes an optional prefix and prints a list. If the list is empty
// and the search was narrowed in any way, a note says so. emptyText is its opening.
func runList[Item any, List interface {
	~[]Item
	output.Tabular
}](a *app.App, emptyText string, read func(context.Context, *app.Client, []string) (List, error)) app.Action {
	return app.Interruptible(func(cmd *cobra.Command, args []string) error {
		a.SaveMemory()
		return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
			prefix := strings.Join(args, "")
			return withOwnPrefixes(cmd, c, cfg, prefix, func(prefixes []string) error {
				list, err := read(cmd.Context(), c, prefixes)
				if err != nil {
					return err
				}
				if err := a.Print(cfg.Output, list); err != nil || len(list) > 0 {
					return err
				}

				switch {
				case prefix != "":
					a.NoteEmpty(cfg, fmt.Sprintf("%s under the prefix %q", emptyText, prefix))
				case prefixes[0] != "":
					a.NoteEmpty(cfg, emptyText+" under "+listPrefixes(prefixes)+", which is all that this user may read")
				case cfg.Client.Namespace != keys.DefaultNamespace:
					a.NoteEmpty(cfg, emptyText)
				}
				return nil
			})
		})
	})
}

func readLocks(ctx context.Context, c *app.Client, prefixes []string) (lockList, error) {
	list := lockList{}
	var semaphores lockList
	for _, prefix := range prefixes {
		for info, err := range inspect.Locks(ctx, c.Core, prefix) {
			if err != nil {
				return nil, explainDenial(err, prefix)
			}
			list = append(list, listedLock{Lock: diagnose.LockOf(info, nil)})
		}

		found, err := inspect.Semaphores(ctx, c.Core, prefix)
		if err != nil {
			return nil, explainDenial(err, prefix)
		}
		for _, info := range found {
			semaphores = append(semaphores, listedLock{Lock: diagnose.LockOf(info, nil), IsSemaphore: true})
		}
	}

	graph := diagnose.NewGraph()
	for _, l := range list {
		graph.Add(l.Lock)
	}
	list = append(list, semaphores...)
	list.addSessions(ctx, c)

	search, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	for i, l := range list {
		list[i].WhyStuck = graph.WhyStuck(search, l.Lock)
	}

	slices.SortStableFunc(list, func(a, b listedLock) int { return diagnose.CompareNames(a.Name, b.Name) })
	return list, nil
}

// addSessions asks for the state of each holder's session, and notes it in all claims of that session.
func (list lockList) addSessions(ctx context.Context, c *app.Client) {
	var leases []int64
	for _, l := range list {
		for _, h := range l.Holders {
			leases = append(leases, int64(h.Lease))
		}
	}

	sessions := diagnose.Leases(ctx, c.Core, leases)
	for _, l := range list {
		for _, claims := range [][]diagnose.Claim{l.Holders, l.Waiters} {
			for i := range claims {
				claims[i].LeaseStatus = sessions[int64(claims[i].Lease)]
			}
		}
	}
}

func (list lockList) Table(w io.Writer) {
	now := time.Now()
	showUsers := slices.ContainsFunc(list, func(l listedLock) bool { return slices.ContainsFunc(l.Holders, hasUser) })
	row := rowWriter(w, 2, showUsers)
	row("NAME", "STATE", "USER", "HOLDER", "WAITERS", "CLAIMED",
		output.Optional("TOKEN"), output.Optional("TTL LEFT"), output.Optional("LABELS"))

	var stuck []listedLock
	for _, l := range list {
		name := output.Visible(l.Name)
		waiters := "-"
		if len(l.Waiters) > 0 {
			waiters = strconv.Itoa(len(l.Waiters))
		}
		for _, h := range l.Holders {
			row(name, l.state(h), output.VisibleOr(h.User, "-"), h.Who(), waiters, age(h, now),
				h.Token.String(), timeLeft(h), notes(h))
		}
		if len(l.Holders) == 0 { // a semaphore without a valid limit
			row(name, "no limit", "-", "-", waiters)
		}
		if l.WhyStuck != "" {
			stuck = append(stuck, l)
		}
	}

	longest := list.longestWait(now)
	if longest != "" || len(stuck) > 0 {
		output.Row(w, "")
	}
	if longest != "" {
		output.Row(w, longest)
	}
	for _, l := range stuck[:min(len(stuck), maxExplained)] {
		output.Row(w, "! "+output.Visible(l.Name)+" is stuck: "+l.WhyStuck)
	}
	if more := len(stuck) - maxExplained; more > 0 {
		output.Row(w, fmt.Sprintf(`! and %d more; "fencelock inspect NAME" explains each`, more))
	}
}

// longestWait describes the longest wait for any contended lock. It returns "" if none is known.
func (list lockList) longestWait(now time.Time) string {
	var text string
	var longest time.Duration
	for _, l := range list {
		if waiter, wait, ok := l.LongestWait(now); ok && l.Contended() && (text == "" || wait > longest) {
			longest = wait
			text = fmt.Sprintf("longest wait: %v, by %s for %s", wait.Round(time.Second), ownerAndUser(waiter), output.Visible(l.Name))
		}
	}
	return text
}

func (l listedLock) state(holder diagnose.Claim) string {
	switch {
	case l.WhyStuck != "":
		return "STUCK"
	case l.Purpose() == keys.Election:
		return "leader"
	case l.Purpose() == keys.Workers:
		return "worker"
	case holder.Mode == string(keys.Exclusive):
		return "held"
	}
	return holder.Mode
}
