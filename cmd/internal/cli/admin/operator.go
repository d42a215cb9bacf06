package admin

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// operator holds what a command needs to work on a running cluster.
type operator struct {
	*app.App
	name    string // the command's name
	owner   string // this client's owner name
	client  *app.Client
	cfg     config.Config
	space   keys.Space
	cluster *admin.Client
}

// operation is the body of a command that works on a running cluster.
type operation func(ctx context.Context, op operator, args []string) error

// operate returns an action that connects to the cluster and calls run. Its errors name the command.
func operate(a *app.App, run operation) app.Action {
	return app.Interruptible(func(cmd *cobra.Command, args []string) error {
		return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
			space, err := keys.NewSpace(cfg.Client.Namespace)
			if err != nil {
				return err
			}

			settings, err := cfg.Client.Config()
			if err != nil {
				return err
			}

			op := operator{App: a, name: app.CommandName(cmd), owner: c.Core.Claimant.Owner, client: c, cfg: cfg, space: space}
			onWait := func(reason string) { op.report("waiting for " + reason) }
			op.cluster = admin.New(admin.Config{
				Etcd:      c.Etcd(),
				Timeout:   cfg.Client.RequestTimeout,
				OnWait:    onWait,
				Cleartext: auth.CheckEncrypted(settings),
			})

			if err := run(cmd.Context(), op, args); err != nil {
				return app.WithCommand(cmd, err)
			}
			return nil
		})
	})
}

// print writes the command's result.
func (op operator) print(result output.Tabular) error { return op.Print(op.cfg.Output, result) }

// printText writes what was done, but only in table format. Programs use the exit code.
func (op operator) printText(line string) error {
	if op.cfg.Output != "table" {
		return nil
	}
	return op.Write(line + "\n")
}

// report writes a line about the command's progress to standard error.
func (op operator) report(line string) { fmt.Fprintf(op.Stderr, "fencelock: %s: %s\n", op.name, line) }
