package admin

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// script is the result of "sql".
type script struct {
	Dialect    sqlfence.Dialect `json:"dialect"`
	Statements []string         `json:"statements"` // without final semicolons
}

// NewSQLCommand returns "fencelock sql".
func NewSQLCommand(a *app.App) *cobra.Command {
	var protection sqlfence.Protection
	var prune, allowEmpty bool
	cmd := &cobra.Command{
		Use:   "sql postgresql|mysql|sqlite",
		Short: "Print the SQL that puts a fence into a database",
		Long: `Print the SQL that puts a fence into a database, for its shell or a migration tool.
It can be run again. With --output json, the statements come one by one, as drivers
want them. Use mysql for MariaDB too.

With --protect, the schema is followed by triggers that refuse writes to a table
which have not passed the fence. With --prune, the only statement is one that deletes
the rows of unused locks; this asks the cluster for its oldest live token. It fails if
nobody holds a lock in the namespace, because a mistyped namespace would make the
database refuse live holders.

If a number that was never issued has raised a fence, lower it to the token of the
lock's current holder, which "fencelock inspect" shows:

  UPDATE fencelock_fence SET token = 1234 WHERE guard = 'a/b' AND token = 999999999;`,
		Example: `  fencelock sql postgresql | psql -1 -v ON_ERROR_STOP=1 "$DATABASE_URL"
  fencelock sql postgresql --protect accounts --guard accounts/ --column id
  fencelock sql postgresql --prune | psql -v ON_ERROR_STOP=1 "$DATABASE_URL"`,
		Args:      app.Args(1, 1, "postgresql, mysql or sqlite"),
		ValidArgs: []string{"postgresql", "mysql", "sqlite"},
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			dialect, protect := sqlfence.Dialect(args[0]), protection != sqlfence.Protection{}
			statements, err := dialect.Schema()
			switch {
			case err != nil:
				return app.Usagef(cmd, "%v", err)
			case prune && protect:
				return app.Usagef(cmd, "want either --prune or --protect")
			case prune:
				return printPrune(a, cmd, dialect, allowEmpty)
			case protect:
				triggers, err := dialect.Triggers(protection)
				if err != nil {
					return app.Usagef(cmd, "want --protect TABLE with --guard, --column or both: %v", err)
				}
				statements = append(statements, triggers...)
			}
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			return a.Print(cfg.Output, script{dialect, statements})
		}),
	}
	flags := cmd.Flags()
	flags.StringVar(&protection.Table, "protect", "", "add the triggers that protect `TABLE`")
	flags.StringVar(&protection.Guard, "guard", "", "the lock that guards the table, or with --column the first part of its `NAME`")
	flags.StringVar(&protection.Column, "column", "", "the `COLUMN` that has the rest of the lock's name")
	flags.BoolVar(&prune, "prune", false, "print the statement that deletes the rows of unused locks")
	flags.BoolVar(&allowEmpty, "allow-empty", false, "with --prune, accept a namespace in which nobody holds a lock")
	return cmd
}

func printPrune(a *app.App, cmd *cobra.Command, dialect sqlfence.Dialect, allowEmpty bool) error {
	return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
		if !allowEmpty {
			if err := checkInUse(cmd.Context(), c); err != nil {
				return err
			}
		}
		oldest, err := c.OldestToken(cmd.Context())
		if err != nil {
			return err
		}
		statement, err := dialect.Prune(oldest)
		if err != nil {
			return err
		}
		return a.Print(cfg.Output, script{dialect, []string{statement}})
	})
}

// checkInUse returns an error if the client's namespace has no locks.
func checkInUse(ctx context.Context, c *client.Client) error {
	for _, err := range c.List(ctx, "") {
		return err
	}
	return errors.New("nobody holds a lock in this namespace: check --namespace, and if it is right, add --allow-empty")
}

// Table writes what the database's shell reads. MySQL's would end a procedure at its first semicolon.
func (s script) Table(w io.Writer) {
	end := ";"
	if s.Dialect == sqlfence.MySQL {
		end = "//"
		fmt.Fprint(w, "DELIMITER //\n\n")
		defer fmt.Fprint(w, "\nDELIMITER ;\n")
	}
	for i, statement := range s.Statements {
		if i > 0 {
			fmt.Fprintln(w)
		}
		fmt.Fprintln(w, statement+end)
	}
}
