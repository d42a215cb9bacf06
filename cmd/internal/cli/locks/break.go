package locks

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// broken is the result of "break".
type broken struct {
	Name   string        `json:"name"`
	Token  fencing.Token `json:"token"`
	Owner  string        `json:"owner"`
	Was    string        `json:"was"`    // "holder" or "waiter"; "claim" if it existed too briefly to tell
	Mode   string        `json:"mode"`   // the claim's mode
	Fenced bool          `json:"fenced"` // whether the fenced key-value store refuses the token from now on
	Reason string        `json:"reason"`
}

// breakOptions are the arguments and flags of break.
type breakOptions struct {
	*app.App
	name   string
	token  fencing.Token
	reason string
	yes    bool
}

// NewBreakCommand returns "fencelock break".
func NewBreakCommand(a *app.App) *cobra.Command {
	o := &breakOptions{App: a}
	var token string
	cmd := &cobra.Command{
		Use:   "break NAME --token N [--reason TEXT]",
		Short: "Take a lock away from its holder",
		Long: `Remove the holder or waiter identified by --token. "fencelock inspect NAME" shows the
tokens. If NAME is a semaphore, the token identifies the permit to remove.

A break does not stop the holder's process, so stop it first if you can. The fenced key-value store
("fencelock kv") refuses the old holder immediately. A fence in a database, Redis, a file
or a service keeps accepting the old holder's writes until a newer holder has used that
fence.

Your user name and the reason appear in the old holder's error, in "fencelock watch" and in
"fencelock history". If the store is full, you can still remove a holder, but your name and
the reason cannot be recorded.

On a terminal, the command asks for confirmation unless you pass -y. If no holder or waiter
has the token, the exit code is 3.`,
		Example: `  fencelock break nightly-report --token 33 --reason "hung since 02:00"`,
		Args:    app.Args(1, 1, "NAME"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) (err error) {
			o.name = args[0]
			if err := fencing.CheckName(o.name); err != nil {
				return app.WithCommand(cmd, err)
			}
			if token == "" {
				return app.Usagef(cmd, "--token is missing; to find the holder's token, run: %s",
					shell.Command("inspect", []string{o.name}))
			}
			if o.token, err = fencing.ParseToken(token); err != nil {
				return app.WithCommand(cmd, fmt.Errorf("--token: %w", err))
			}
			if err := diagnose.CheckReason(o.reason); err != nil && o.reason != "" {
				return app.WithCommand(cmd, fmt.Errorf("--reason: %w", err))
			}

			return withClientFor(a, cmd, o.name, func(c *app.Client, cfg config.Config) error {
				return o.run(cmd.Context(), c, cfg.Output)
			})
		}),
	}

	cmd.Flags().StringVar(&token, "token", "", "the token of the holder or waiter to remove")
	cmd.Flags().StringVar(&o.reason, "reason", "", "reason shown to the holder and in the history (one line, at most 512 bytes)")
	cmd.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return cmd
}

func (o *breakOptions) run(ctx context.Context, c *app.Client, format string) error {
	info, err := inspect.Lock(ctx, c.Core, o.name)
	if err != nil && info.Name == "" { // otherwise, only the fence could not be read
		return err
	}

	claim, found := o.find(info.Holders, info.Waiters)
	isPermit := false
	if !found { // try the semaphore of that name; tokens are unique, so this is unambiguous
		semaphore, err := inspect.Semaphore(ctx, c.Core, o.name)
		if errors.Is(err, client.ErrUnavailable) {
			return err
		}
		claim, isPermit = o.find(semaphore.Holders, semaphore.Waiters)
		if isPermit {
			found = true
			claim.Fenced = false
		}
	}
	claim.Reason = o.reason

	if found {
		question := fmt.Sprintf("Break %s, token %v, whose %s is %s? Its process may keep running.",
			output.Visible(o.name), o.token, claim.Was, claim.who())
		if err := o.Confirm(ctx, o.yes, question); err != nil {
			return fmt.Errorf("break %q: %w", o.name, err)
		}
	}

	if err := breaks.Break(ctx, c.Core, breaks.Request{Name: o.name, Semaphore: isPermit, Token: o.token, Reason: o.reason}); err != nil {
		return err
	}
	return o.Print(format, claim)
}

// find describes the claim with the token, if it exists.
func (o *breakOptions) find(holders, waiters []keys.Claim) (broken, bool) {
	for _, h := range holders {
		if h.Token == o.token {
			return broken{Name: o.name, Token: o.token, Owner: h.Owner, Was: "holder", Mode: string(h.Mode), Fenced: h.Exclusive()}, true
		}
	}
	for _, w := range waiters {
		if w.Token == o.token {
			return broken{Name: o.name, Token: o.token, Owner: w.Owner, Was: "waiter", Mode: string(w.Mode)}, true
		}
	}
	return broken{Name: o.name, Token: o.token, Was: "claim"}, false
}

func (v broken) who() string {
	if v.Owner == "" {
		return "an unnamed client"
	}
	return output.Visible(v.Owner)
}

func (v broken) Table(w io.Writer) {
	output.Row(w, fmt.Sprintf("broken: %s, token %v, whose %s was %s", output.Visible(v.Name), v.Token, v.Was, v.who()))
	if v.Fenced {
		output.Row(w, "fenced: the fenced key-value store refuses this token from now on")
	}

	const stillRunning = "A break does not stop the process, so make sure that it has stopped. "
	switch {
	case v.Mode == string(keys.Permit):
		output.Row(w, "! "+stillRunning+"Fences do not check permits.")
	case v.Mode == string(keys.Shared):
		output.Row(w, "! "+stillRunning+"Fences in databases, Redis, files and services do not track shared holders.")
	case v.Was == "holder":
		output.Row(w, "! "+stillRunning+diagnose.OtherFences)
	default: // the queue was read before the confirmation
		output.Row(w, "! If it acquired the lock just before the break, make sure that its process has stopped. "+diagnose.OtherFences)
	}
}
