package admin

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// script is the result of "sql".
type script struct {
	Dialect    sqlfence.Dialect `json:"dialect"`
	Statements []string         `json:"statements"` // without final semicolons
}

// NewSQLCommand returns "fencelock sql".
func NewSQLCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "sql postgresql|mysql|sqlite",
		Short: "Print the SQL that puts a fence into a database",
		Long: `Print the SQL that puts a fence into a database, for its shell or a migration tool.
It can be run again. With --output json, the statements come one by one, as drivers
want them. Use mysql for MariaDB too.`,
		Example:   `  fencelock sql postgresql | psql -1 -v ON_ERROR_STOP=1 "$DATABASE_URL"`,
		Args:      app.Args(1, 1, "postgresql, mysql or sqlite"),
		ValidArgs: []string{"postgresql", "mysql", "sqlite"},
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			dialect := sqlfence.Dialect(args[0])
			statements, err := dialect.Schema()
			if err != nil {
				return app.Usagef(cmd, "%v", err)
			}
			return a.Print(cfg.Output, script{dialect, statements})
		},
	}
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
