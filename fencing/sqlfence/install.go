package sqlfence

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

//go:embed schema/*.sql
var schemas embed.FS

// schemaVersion is the version that the files in schema install.
const schemaVersion = 1

// Install creates the fence's tables and functions, or upgrades those of an earlier version. It
// is for programs without a migration tool. Any number of processes may call it at once, and
// again. It fails if a newer version is installed.
//
// A user who may pass the fence but not install it can call Install, too. Then it changes nothing,
// and fails unless this version is installed and roles have been named before.
//
// In PostgreSQL, the first installation fails if the database has a fence in another schema than
// Config.Schema. The owner can pass the fence, and so can roles, their members, and the roles
// that an earlier installation has named. Everybody else's privileges are revoked. In the other
// dialects, roles must be empty.
func (f *Fence) Install(ctx context.Context, db DB, roles ...string) error {
	statements, err := f.InstallSQL(roles...)
	if err != nil {
		return err
	}
	if f.config.Dialect == MySQL {
		err = installInMySQL(ctx, db)
	} else {
		err = f.withSchemaLock(ctx, db, func(tx *sql.Tx) error { return execute(ctx, tx, statements...) })
	}
	switch {
	case err == nil:
		return nil
	case !mayNotInstall(err):
		return fmt.Errorf("install the fence: %w", err)
	case f.isInstalled(ctx, db, roles):
		return nil
	}
	return fmt.Errorf("install the fence: %w; the owner of the fence or of the database has to install this version, "+
		"and grant it to this user", err)
}

// mayNotInstall reports whether an installation has failed for lack of privileges, and has changed nothing. MariaDB and MySQL
// cannot roll one back, so there only a refusal of the first statement counts.
func mayNotInstall(err error) bool {
	return hasState(err, "42501") || strings.Contains(err.Error(), "CREATE command denied")
}

// isInstalled reports whether this version is installed, for the current user and for roles. If it cannot tell, it reports false.
func (f *Fence) isInstalled(ctx context.Context, db DB, roles []string) bool {
	holds := func(query string, arg any) bool {
		var result bool
		return db.QueryRowContext(ctx, f.localize(query), arg).Scan(&result) == nil && result
	}
	if f.config.Dialect == MySQL { // fencelock_prune is created last
		return holds(`SELECT version = ? FROM fencelock_installation, information_schema.routines
WHERE routine_schema = DATABASE() AND routine_name = 'fencelock_prune'`, schemaVersion)
	}
	for _, role := range roles {
		if !holds(`SELECT true FROM fencelock.holder WHERE role_name = $1`, role) {
			return false
		}
	}
	return holds(`SELECT version = $1 AND fencelock.is_holder() FROM fencelock.installation`, schemaVersion)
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
		return nil, errors.New("only PostgreSQL's installation grants to roles; docs/sql.md lists the privileges for MariaDB and MySQL")
	case f.config.Dialect == MySQL:
		return mysqlInstallation(script, nil), nil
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
		if strings.EqualFold(role, "public") {
			return "", fmt.Errorf("role %q: then anybody could shut out every holder; name the roles that your programs use", role)
		}
		quoted = append(quoted, `'"`+role+`"'`)
	}
	if len(quoted) == 0 {
		return script, nil
	}
	return strings.Replace(script, "regrole[] := '{}'", "regrole[] := ARRAY["+strings.Join(quoted, ", ")+"]", 1), nil
}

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
