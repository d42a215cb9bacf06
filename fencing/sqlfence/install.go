package sqlfence

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

//go:embed schema/*.sql
var schemas embed.FS

// Install creates the fence's tables and functions, or upgrades those of an earlier version. It
// is for programs without a migration tool. Any number of processes may call it at once, and
// again. It fails if a newer version is installed.
//
// In PostgreSQL, only the fence's owner can call Install again, and it fails if the database has
// a fence in another schema than Config.Schema. The owner can pass the fence, and so can roles,
// their members, and the roles that an earlier installation has named. Everybody else's
// privileges are revoked. In the other dialects, roles must be empty.
func (f *Fence) Install(ctx context.Context, db DB, roles ...string) error {
	statements, err := f.InstallSQL(roles...)
	if err != nil {
		return err
	}
	err = f.withSchemaLock(ctx, db, func(tx *sql.Tx) error {
		if f.config.Dialect == MySQL {
			if statements, err = withoutExistingTriggers(ctx, tx, statements); err != nil {
				return err
			}
		}
		return execute(ctx, tx, statements...)
	})
	if err != nil {
		return fmt.Errorf("install the fence: %w", err)
	}
	return nil
}

// withoutExistingTriggers drops the statements that would create a trigger again. They would change
// nothing, but MariaDB would first wait for every open transaction at the fence.
func withoutExistingTriggers(ctx context.Context, tx *sql.Tx, statements []string) ([]string, error) {
	const query = `SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND event_object_table = ?`
	existing, err := site{ctx: ctx, tx: tx}.names(query, fenceTable)
	for _, name := range existing {
		statements = slices.DeleteFunc(statements, func(statement string) bool {
			return strings.Contains(statement, "CREATE TRIGGER IF NOT EXISTS "+name+" ")
		})
	}
	return statements, err
}

// InstallSQL returns the statements that [Fence.Install] runs, without final semicolons, for
// a migration tool. "fencelock sql" prints them.
func (f *Fence) InstallSQL(roles ...string) ([]string, error) {
	file, err := schemas.ReadFile("schema/" + string(f.config.Dialect) + ".sql")
	if err != nil {
		return nil, err
	}
	script := string(file)
	switch {
	case f.config.Dialect == PostgreSQL:
		if script, err = grantTo(f.localize(script), roles); err != nil {
			return nil, err
		}
	case len(roles) > 0:
		return nil, errors.New("only PostgreSQL's installation grants to roles; docs/sql.md lists the privileges for MariaDB")
	case f.config.Dialect == MySQL:
		script = replacesProcedure.ReplaceAllString(script, dropsProcedure)
	}
	return split(script), nil
}

// grantTo fills in the list of roles in PostgreSQL's schema.
func grantTo(script string, roles []string) (string, error) {
	var quoted []string
	for _, role := range roles {
		if err := checkIdentifier(role); err != nil {
			return "", fmt.Errorf("role %q: %w", role, err)
		}
		quoted = append(quoted, `'"`+role+`"'`)
	}
	if len(quoted) == 0 {
		return script, nil
	}
	return strings.Replace(script, "regrole[] := '{}'", "regrole[] := ARRAY["+strings.Join(quoted, ", ")+"]", 1), nil
}

// MySQL cannot replace a procedure, and has to drop it first. Each server skips the other's comment.
var replacesProcedure = regexp.MustCompile(`((?:--.*\n)*)CREATE OR REPLACE PROCEDURE (\w+)`)

const dropsProcedure = "/*!80000 DROP PROCEDURE IF EXISTS $2 */;\n\n${1}CREATE /*M! OR REPLACE */ PROCEDURE $2"

// statementEnd separates the statements of a file: a blank line, and then a line that is not indented.
var statementEnd = regexp.MustCompile(`;\n\n\S`)

func split(script string) []string {
	var statements []string
	start := 0
	for _, end := range statementEnd.FindAllStringIndex(script, -1) {
		statements = append(statements, script[start:end[0]])
		start = end[1] - 1
	}
	return append(statements, strings.TrimSuffix(script[start:], ";\n"))
}
