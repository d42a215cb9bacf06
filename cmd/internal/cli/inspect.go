package cli

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// inspection is the result of "inspect".
type inspection struct {
	lockState
	Fence    *fence   `json:"fence"`    // of the fenced store; null: no token has been admitted yet, or it could not be read
	Findings []string `json:"findings"` // for people; the wording may change
	Deadlock []string `json:"deadlock"` // owners of the sessions that wait for each other, in order
}

// fence is the state of the fence in the fenced store.
type fence struct {
	Token fencing.Token `json:"token"` // the highest token that was admitted
	State string        `json:"state"` // one of the constants below
}

// These are the states of a fence.
const (
	fenceClaimed = "claimed" // by the exclusive holder of the token
	fenceShared  = "shared"  // by shared holders
	fenceClosed  = "closed"  // it refuses its token, too, after a break or a restore
)

func newInspectCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "inspect NAME",
		Short: "Show everything about one lock, and why it is stuck",
		Long: `Show everything about one lock: who holds it and with which token, who waits in which
order, the fence's token, and what may be blocking the lock: a holder that does not
renew its session, a claim without a lease, a holder that waits for another lock, or a
deadlock.`,
		Args: arguments(1, 1, "NAME"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			if err := keys.CheckName(args[0]); err != nil {
				return misuse(cmd, err)
			}
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				found, err := inspect(cmd.Context(), c, args[0])
				if err != nil {
					return err
				}
				return a.print(cfg.Output, found)
			})
		}),
	}
}

// inspect reads the state of a lock. If only the fence cannot be read, that is one of the
// findings.
func inspect(ctx context.Context, c *client.Client, name string) (inspection, error) {
	info, err := c.Inspect(ctx, name)
	if err != nil && info.Name == "" {
		return inspection{}, err
	}
	report := diagnose.Lock(ctx, c, info)
	found := inspection{lockStateOf(info, time.Now(), report.Sessions), fenceOf(info), report.Findings, report.Deadlock}
	if err != nil {
		found.Findings = append([]string{err.Error()}, found.Findings...)
	}
	return found, nil
}

// fenceOf returns the state of the fence, or nil if it has not admitted a token yet.
func fenceOf(info client.LockInfo) *fence {
	switch {
	case info.Fence == 0:
		return nil
	case info.FenceClosed:
		return &fence{info.Fence, fenceClosed}
	case info.FenceShared:
		return &fence{info.Fence, fenceShared}
	}
	return &fence{info.Fence, fenceClaimed}
}

func (i inspection) table(w io.Writer) {
	row(w, "lock "+visible(i.Name)+": "+i.state())
	row(w, "fence: "+i.Fence.text())
	claimRows(w, i.now, i.Holders, i.Waiters)
	if len(i.Findings) > 0 {
		row(w, "")
	}
	for _, finding := range i.Findings {
		row(w, "! "+finding)
	}
}

func (i inspection) state() string {
	switch {
	case len(i.Holders) == 0:
		return "free"
	case len(i.Waiters) > 0:
		return fmt.Sprintf("held, %d waiting", len(i.Waiters))
	}
	return "held, no waiters"
}

func (f *fence) text() string {
	switch {
	case f == nil:
		return "none yet in the fenced store (fencelock kv)"
	case f.State == fenceClosed:
		return "closed above token " + f.Token.String()
	case f.State == fenceShared:
		return "claimed by shared holders, at token " + f.Token.String()
	}
	return "last used by token " + f.Token.String() + "; older ones are refused"
}
