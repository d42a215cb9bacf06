package locks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"os/user"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const maxHoldTTL = 7 * 24 * time.Hour

// keptLock is a lock that outlives the command that took it.
type keptLock struct {
	Name      string        `json:"name"`
	Token     fencing.Token `json:"token"`
	Sequencer string        `json:"sequencer"`
	TTL       int64         `json:"ttl_seconds"`
	Ends      time.Time     `json:"ends"`
}

func keptOf(h remote.Hold) keptLock {
	return keptLock{h.Lock, h.Token, h.String(), int64(h.TTL / time.Second), time.Now().Add(h.TTL).UTC().Truncate(time.Second)}
}

// Table prints only the sequencer, for scripts.
func (h keptLock) Table(w io.Writer) { output.Row(w, h.Sequencer) }

func NewAcquireCommand(a *app.App) *cobra.Command {
	var ttl, wait time.Duration
	var reason string
	cmd := &cobra.Command{
		Use:   "acquire NAME --ttl DURATION --reason TEXT",
		Short: "Acquire a lock and keep it after this command exits",
		Long: `Acquire a lock, print its sequencer (NAME#TOKEN), and exit. The lock stays held until it is
released or its --ttl runs out. To hold a lock only while a command runs, use "fencelock
lock" instead.

Anyone who has the sequencer, such as the next step of a pipeline, can renew or release
the lock. "fencelock locks" shows the lock with its reason and remaining time.

If someone else holds the lock, the exit code is 3. If the cluster stops responding, it is
5. The lock may have been acquired anyway, in which case it normally stays held for at most
a minute. If the error message includes a sequencer, the lock may stay held until you
release it or --ttl runs out.`,
		Example: `  held=$(fencelock acquire deploy/prod --ttl 2h --reason "database migration")
  fencelock renew "$held" --ttl 30m
  fencelock release "$held"`,
		Args: app.Args(1, 1, "NAME"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if err := fencing.CheckName(args[0]); err != nil {
				return app.WithCommand(cmd, err)
			}
			if err := checkHold(cmd, ttl, false); err != nil {
				return err
			}
			if diagnose.Trim(reason) == "" {
				return app.Usagef(cmd, "--reason is missing: use it to tell others why you are taking the lock")
			}

			// By default, a write to a closed pipe ends the process, which could then not release the lock.
			brokenPipe := make(chan os.Signal, 1)
			signal.Notify(brokenPipe, syscall.SIGPIPE)
			defer signal.Stop(brokenPipe)

			return withClientFor(a, cmd, args[0], func(c *app.Client, cfg config.Config) error {
				req := remote.Request{
					Name:     args[0],
					TTL:      ttl,
					Wait:     wait,
					Claimant: keys.Claimant{Owner: cmp.Or(cfg.Client.Owner, userAtHost()), Reason: reason},
				}
				got, err := remote.Acquire(cmd.Context(), c.Core, req)
				switch {
				case errors.Is(err, client.ErrLocked):
					return &app.ExitError{Code: app.ExitRefused, Err: fmt.Errorf("acquire: %w", err)}
				case err != nil:
					return fmt.Errorf("acquire %q: %w", args[0], err)
				}
				return handOver(cmd.Context(), a, c, cfg.Output, got)
			})
		}),
	}

	cmd.Flags().Var(&app.DurationValue{To: &ttl}, "ttl", "how long to hold the lock unless it is renewed, up to 7d")
	cmd.Flags().StringVar(&reason, "reason", "", "why you need the lock; shown to anyone who inspects it")
	cmd.Flags().Var(&app.DurationValue{To: &wait}, "wait", "how long to wait for the lock")
	return cmd
}

// handOver prints a new hold's sequencer. If printing fails or is interrupted, nobody has the sequencer, so handOver releases the hold.
func handOver(ctx context.Context, a *app.App, c *app.Client, format string, h remote.Hold) error {
	_, err := app.RunCancelable(ctx, func() (struct{}, error) { return struct{}{}, a.Print(format, keptOf(h)) })
	if err == nil {
		return nil
	}

	if failure := remote.Release(ctx, c.Core, h.ID); failure != nil && !errors.Is(failure, client.ErrNotHeld) {
		return fmt.Errorf("acquire %q: %w; the lock may stay held for up to %v (%w); to release it, run: %s",
			h.Lock, err, h.TTL, failure, h.ID.ReleaseCommand())
	}
	return fmt.Errorf("acquire %q: %w; the lock was released", h.Lock, err)
}

// userAtHost returns the user who runs the command. The process ID would be useless, because
// the process ends before the lock.
func userAtHost() string {
	host, _ := os.Hostname()
	if who, err := user.Current(); err == nil {
		return who.Username + "@" + host
	}
	return host
}

// checkHold returns an error if ttl is not a valid TTL for a hold. When renewing, zero
// is allowed and keeps the current TTL.
func checkHold(cmd *cobra.Command, ttl time.Duration, renewing bool) error {
	if (ttl == 0 && renewing) || (ttl >= time.Second && ttl <= maxHoldTTL && ttl%time.Second == 0) {
		return nil
	}
	if !cmd.Flags().Changed("ttl") {
		return app.Usagef(cmd, "--ttl is missing: say how long to hold the lock, such as 30m")
	}
	return app.Usagef(cmd, "--ttl %v: want whole seconds, from 1s to %v", ttl, maxHoldTTL)
}

func NewRenewCommand(a *app.App) *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "renew SEQUENCER",
		Short: "Renew a lock that was obtained with acquire",
		Long: `Renew a lock that was obtained with "fencelock acquire" or over HTTP. This resets the
lock's time to live (TTL). Pass --ttl to change the TTL as well. If the lock is no longer
held, the exit code is 3.

The TTL cannot be changed while the store is full or the cluster is overloaded. In that
case the lock is renewed with its previous TTL, and the exit code is 1.`,
		Example: `  fencelock renew deploy/prod#1234 --ttl 30m`,
		Args:    app.Args(1, 1, "SEQUENCER"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if err := checkHold(cmd, ttl, true); err != nil {
				return err
			}

			return withHold(a, cmd, args[0], func(c *app.Client, id remote.ID, cfg config.Config) error {
				got, err := remote.Renew(cmd.Context(), c.Core, id, ttl)
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, keptOf(got))
			})
		}),
	}

	cmd.Flags().Var(&app.DurationValue{To: &ttl}, "ttl",
		"how long to hold the lock from now on, up to 7d (default: its current TTL)")
	return cmd
}

func NewReleaseCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "release SEQUENCER",
		Short: "Release a lock that was obtained with acquire",
		Long: `Release a lock that was obtained with "fencelock acquire" or over HTTP. If the lock is no
longer held, the exit code is 3. To take a lock away from someone else, use "fencelock
break".`,
		Example: `  fencelock release deploy/prod#1234`,
		Args:    app.Args(1, 1, "SEQUENCER"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			return withHold(a, cmd, args[0], func(c *app.Client, id remote.ID, _ config.Config) error {
				return remote.Release(cmd.Context(), c.Core, id)
			})
		}),
	}
}

// parseSequencer parses a command's argument. If that is only a lock's name, the error says which command takes one.
func parseSequencer(cmd *cobra.Command, text string) (remote.ID, error) {
	id, err := remote.ParseID(text)
	switch {
	case err == nil:
		return id, nil
	case fencing.CheckName(text) != nil:
		return id, app.WithCommand(cmd, err)
	}

	advice := "to see the lock's holder and token, run: " + shell.Command("inspect", []string{text})
	if cmd.Name() == "release" {
		advice += "\nto take the lock away from its holder, run: " + shell.Command("break", []string{text}, "--token", "TOKEN")
	}
	return id, app.WithCommand(cmd, fmt.Errorf("%w\n%s", err, advice))
}

// withHold parses text as a sequencer, and calls f with it and a client.
func withHold(a *app.App, cmd *cobra.Command, text string, f func(*app.Client, remote.ID, config.Config) error) error {
	id, err := parseSequencer(cmd, text)
	if err != nil {
		return err
	}

	return withClientFor(a, cmd, id.Lock, func(c *app.Client, cfg config.Config) error {
		if err := f(c, id, cfg); err != nil {
			return fmt.Errorf("%s %s: %w", cmd.Name(), output.Visible(text), err)
		}
		return nil
	})
}
