package admin

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// script is the result of "sql".
type script struct {
	Dialect    sqlfence.Dialect `json:"dialect"`
	Statements []string         `json:"statements"` // without final semicolons
}

// schemaVariable is also read by the clients for Python, JavaScript and Java.
const schemaVariable = "FENCELOCK_SQL_SCHEMA"

// NewSQLCommand returns "fencelock sql".
func NewSQLCommand(a *app.App) *cobra.Command {
	var protection sqlfence.Protection
	var schema, prefix, unprotected string
	var roles, bypassRoles []string
	var allowEmpty bool
	cmd := &cobra.Command{
		Use:   "sql postgresql|mysql|sqlite",
		Short: "Print the SQL that installs a fence in a database",
		Long: `Print the SQL that installs a fence in a database. Pipe it to the database's shell, or add
it to a migration.

The SQL is safe to run again, and it upgrades an earlier version of the
fence. With --output json, the statements are listed separately, as database drivers
require. The mysql dialect is for MariaDB, too.

In PostgreSQL, the fence is installed in its own schema, "fencelock". If you cannot create
schemas, name an existing one with --schema. The fence can be used only by the role that
installs it and by the roles that you name with --grant, now or in an earlier installation.

With --protect, the output also creates triggers on a table, in place of its earlier
protection. They refuse to update or delete a row unless the transaction has passed the
fence of the row's lock. With --only, an update needs the lock only if it changes one of
those columns or --column.

An insert needs no lock if --column is the table's primary key. A holder that could
overwrite it is then refused, unless you add --free-inserts. With any other --column, or
none, inserts need the lock too. With --free-deletes, a delete needs no lock. A delete
followed by an insert, or REPLACE, then skips the fence.

In PostgreSQL, a migration or a repair can write without locks if its transaction begins
with "SELECT fencelock.bypass()". Only the role that installs the fence and the roles that
you name with --grant-bypass may do that.

With --prune, the output is a single statement that deletes the fence's rows for unused
locks under a prefix. The prefix must end with a separator, as for "store purge", but ""
means all locks. To build the statement, fencelock asks the cluster for the oldest token that is
still in use. Every lock under the prefix must belong to this cluster and namespace, or the
database will refuse its holders. As a safeguard, the command fails if nobody holds a lock
under the prefix.

If a fence was raised to a token that was never issued, lower it to the token of the lock's
current holder, which "fencelock inspect" shows. If the fence is not in the "fencelock"
schema, its table is called fencelock_fence.

  UPDATE fencelock.fence SET token = 1234 WHERE guard = 'a/b' AND token = 999999999;`,
		Example: `  fencelock sql postgresql --grant app | psql -1 -v ON_ERROR_STOP=1 "$ADMIN_URL"
  fencelock sql postgresql --protect accounts --guard accounts/ --column id --only balance
  fencelock sql postgresql --prune accounts/ | psql -v ON_ERROR_STOP=1 "$ADMIN_URL"`,
		Args:      app.Args(1, 1, "postgresql, mysql or sqlite"),
		ValidArgs: []string{"postgresql", "mysql", "sqlite"},
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			dialect := sqlfence.Dialect(args[0])
			if dialect == sqlfence.PostgreSQL && schema == "" {
				schema = os.Getenv(schemaVariable)
			}
			fence, err := sqlfence.New(sqlfence.Config{Dialect: dialect, Schema: schema})
			if err != nil {
				return app.Usagef(cmd, "%v", err)
			}

			var grants []sqlfence.Grant
			for _, role := range roles {
				grants = append(grants, sqlfence.Grant{Role: role})
			}
			for _, role := range bypassRoles {
				grants = append(grants, sqlfence.Grant{Role: role, Bypass: true})
			}

			prune := cmd.Flags().Changed("prune")
			unprotect := cmd.Flags().Changed("unprotect")
			protect := slices.ContainsFunc([]string{"protect", "guard", "column", "only", "free-deletes", "free-inserts"},
				cmd.Flags().Changed)
			statements, err := fence.InstallSQL(grants...)
			switch {
			case err != nil:
				return app.Usagef(cmd, "%v", err)
			case prune && (protect || unprotect || len(grants) > 0):
				return app.Usagef(cmd, "--prune installs nothing, so it cannot be used with "+
					"--protect, --unprotect, --grant or --grant-bypass")
			case protect && unprotect:
				return app.Usagef(cmd, "--unprotect cannot be used with --protect or its options")
			case prune:
				return printPrune(a, cmd, dialect, fence, prefix, allowEmpty)
			case protect:
				triggers, err := fence.ProtectSQL(protection)
				if err != nil {
					return app.Usagef(cmd, "want --protect TABLE with --guard, --column or both: %v", err)
				}
				statements = append(statements, triggers...)
			case unprotect:
				removal, err := fence.UnprotectSQL(unprotected)
				if err != nil {
					return app.Usagef(cmd, "--unprotect: %v", err)
				}
				statements = append(statements, removal...)
			}

			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			return a.Print(cfg.Output, script{dialect, statements})
		}),
	}

	flags := cmd.Flags()
	flags.StringArrayVar(&roles, "grant", nil, "allow this PostgreSQL `ROLE` to use the fence; may be repeated")
	flags.StringArrayVar(&bypassRoles, "grant-bypass", nil, "like --grant, and also allow this `ROLE` to bypass protection")
	flags.StringVar(&schema, "schema", "",
		"the `NAME` of the fence's schema in PostgreSQL (default $"+schemaVariable+", or fencelock)")
	flags.StringVar(&protection.Table, "protect", "", "add the triggers that protect `TABLE`")
	flags.StringVar(&protection.Guard, "guard", "",
		"the `NAME` of the lock that guards the table; with --column, the name's prefix")
	flags.StringVar(&protection.Column, "column", "", "the `COLUMN` that contains the rest of the lock's name")
	flags.StringSliceVar(&protection.Only, "only", nil, "protect only these `COLUMNS` against updates, separated by commas")
	flags.BoolVar(&protection.FreeDeletes, "free-deletes", false, "let deletes skip the fence, and so REPLACE, or a delete and an insert")
	flags.BoolVar(&protection.FreeInserts, "free-inserts", false, "skip the check that keeps an upsert from overwriting an insert")
	flags.StringVar(&unprotected, "unprotect", "", "remove the protection of `TABLE`")
	flags.StringVar(&prefix, "prune", "", "print the statement that deletes the rows of unused locks under `PREFIX`")
	flags.BoolVar(&allowEmpty, "allow-empty", false, "with --prune, accept a prefix under which nobody holds a lock")
	return cmd
}

func printPrune(a *app.App, cmd *cobra.Command, dialect sqlfence.Dialect, fence *sqlfence.Fence, prefix string, allowEmpty bool) error {
	if err := checkSeparator(cmd, "prune", prefix); err != nil {
		return err
	}

	return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
		if !allowEmpty {
			if err := checkInUse(cmd.Context(), c, prefix); err != nil {
				return err
			}
		}

		oldest, err := c.OldestToken(cmd.Context())
		if err != nil {
			return err
		}
		statement, err := fence.PruneSQL(prefix, oldest)
		if err != nil {
			return err
		}
		return a.Print(cfg.Output, script{dialect, []string{statement}})
	})
}

// checkInUse returns an error if the client's namespace has no locks under prefix.
func checkInUse(ctx context.Context, c *app.Client, prefix string) error {
	for _, err := range c.List(ctx, prefix) {
		return err
	}
	return fmt.Errorf("nobody holds a lock under %q: check the prefix, --endpoints and --namespace, "+
		"and if they are right, add --allow-empty", prefix)
}

// Table writes a script for the database's shell. For MySQL and MariaDB it changes the delimiter, because their shells
// would end a procedure at its first semicolon. For SQLite it makes the script one change,
// because that shell has no flag like psql's -1.
func (s script) Table(w io.Writer) {
	end := ";"
	switch s.Dialect {
	case sqlfence.SQLite:
		// Unlike BEGIN IMMEDIATE, a savepoint also works inside a migration's transaction. It has to write first,
		// because a transaction that has read cannot wait for the write lock.
		fmt.Fprint(w, "SAVEPOINT fencelock;\nCREATE TABLE fencelock_writing (x);\nDROP TABLE fencelock_writing;\n\n")
		defer fmt.Fprint(w, "\nRELEASE fencelock;\n")
	case sqlfence.MySQL:
		end = "$$"
		fmt.Fprint(w, "DELIMITER $$\n\n")
		defer fmt.Fprint(w, "\nDELIMITER ;\n")
	}

	for i, statement := range s.Statements {
		if i > 0 {
			fmt.Fprintln(w)
		}
		fmt.Fprintln(w, statement+end)
	}
}
