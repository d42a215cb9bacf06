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

// schemaVersion is the version that the files in schema install. It has to rise with the first change to them after a release.
const schemaVersion = 2

// Grant allows a PostgreSQL role and its members to pass the fence.
type Grant struct {
	Role string

	// Bypass also lets the role run SELECT fencelock.bypass(), which opens all protected tables to
	// one transaction. It is for migrations, cascades and repairs; see docs/guides/sql.md.
	Bypass bool
}

// Install creates the fence's tables and functions, or upgrades those of an earlier version. It is
// for programs without a migration tool. It is idempotent, and any number of processes may call it
// at once. It fails if a newer version is installed.
//
// A user who may pass the fence but not install it can also call Install. In that case Install
// changes nothing, and fails unless this version is already installed with the given grants.
//
// In PostgreSQL, the first installation fails if the database has a fence in a schema other than
// Config.Schema. The owner can pass the fence and bypass it. Other roles get the privileges in
// grants, and keep those from earlier installations. All other privileges are revoked. In the other
// dialects, grants must be empty.
func (f *Fence) Install(ctx context.Context, db DB, grants ...Grant) error {
	statements, err := f.InstallSQL(grants...)
	if err != nil {
		return err
	}

	err = f.withSchemaLock(ctx, db, func(tx *sql.Tx) error {
		if f.config.Dialect == MySQL {
			return installInMySQL(ctx, tx)
		}
		return execute(ctx, tx, statements...)
	})
	switch {
	case err == nil:
		return nil
	case !mayNotInstall(err):
		return fmt.Errorf("install the fence: %w", err)
	}

	var version int
	known := db.QueryRowContext(ctx, f.localize(versionQueries[f.config.Dialect])).Scan(&version) == nil
	switch {
	case known && version > schemaVersion:
		return fmt.Errorf("install the fence: fencelock FL007: its owner has installed version %d, which is newer than this program's %d; "+
			"upgrade this program", version, schemaVersion)
	case known && version < schemaVersion:
		return fmt.Errorf("install the fence: fencelock FL007: version %d is installed, and this program needs %d; "+
			`the fence's owner has to upgrade it, with Fence.Install or "fencelock sql": %w`, version, schemaVersion, err)
	case known && f.isGranted(ctx, db, grants):
		return nil
	}
	return fmt.Errorf("install the fence: %w; the owner of the fence or of the database has to install this version, "+
		"and grant it to this user", err)
}

// versionQueries return the version of a complete installation. SQLite has no users that may not install.
var versionQueries = map[Dialect]string{
	PostgreSQL: `SELECT version FROM fencelock.installation`,
	MySQL: `SELECT version FROM fencelock_installation, information_schema.routines
WHERE routine_schema = DATABASE() AND routine_name = 'fencelock_prune'`, // a dump without --routines has the version, but no procedure
}

// mayNotInstall reports whether an installation failed for lack of privileges, without changing anything.
// MariaDB and MySQL cannot roll an installation back, so for them only the refusals of its first steps count.
func mayNotInstall(err error) bool {
	return hasState(err, "42501") || deniedInMySQL.MatchString(err.Error())
}

// isGranted reports whether the installation has named the current user and grants. If it cannot tell, it reports false.
func (f *Fence) isGranted(ctx context.Context, db DB, grants []Grant) bool {
	if f.config.Dialect != PostgreSQL {
		return true
	}
	holds := func(query string, args ...any) bool {
		var result bool
		return db.QueryRowContext(ctx, f.localize(query), args...).Scan(&result) == nil && result
	}

	for _, grant := range grants {
		if !holds(`SELECT may_bypass OR NOT $2 FROM fencelock.holder WHERE role_name = $1`, grant.Role, grant.Bypass) {
			return false
		}
	}
	return holds(`SELECT fencelock.is_holder()`)
}

// InstallSQL returns the statements that [Fence.Install] runs, without final semicolons, for
// a migration tool. "fencelock sql" prints them.
func (f *Fence) InstallSQL(grants ...Grant) ([]string, error) {
	file, err := schemas.ReadFile("schema/" + string(f.config.Dialect) + ".sql")
	if err != nil {
		return nil, err
	}

	script := string(file)
	switch {
	case f.config.Dialect == PostgreSQL:
		if script, err = grantTo(f.localize(script), grants); err != nil {
			return nil, err
		}
		return inBlocks(split(script)), nil
	case len(grants) > 0:
		return nil, errors.New("only PostgreSQL's installation grants to roles; " +
			"docs/guides/sql.md lists the privileges for MariaDB and MySQL")
	case f.config.Dialect == MySQL:
		return mysqlInstallation(script, nil), nil
	}
	return split(script), nil
}

var startsWithCreate = regexp.MustCompile(`^(--.*\n)*CREATE `)

// inBlocks wraps each CREATE statement in a DO block, which tools that only read migrations skip. Otherwise, sqlc would reject
// objects in a schema whose creation it has not seen. A plain CREATE SCHEMA IF NOT EXISTS would satisfy it, but that needs
// the privilege to create schemas even if the schema exists.
func inBlocks(statements []string) []string {
	for i, statement := range statements {
		if startsWithCreate.MatchString(statement) {
			statements[i] = "DO $create$ BEGIN\n" + statement + ";\nEND $create$"
		}
	}
	return statements
}

// grantTo fills in the lists of roles in PostgreSQL's schema.
func grantTo(script string, grants []Grant) (string, error) {
	var named, namedForBypass []string
	for _, grant := range grants {
		if err := checkIdentifier(grant.Role); err != nil {
			return "", fmt.Errorf("role %q: %w", grant.Role, err)
		}
		if strings.EqualFold(grant.Role, "public") {
			return "", fmt.Errorf("role %q: then anybody could shut out every holder; name the roles that your programs use", grant.Role)
		}
		role := PostgreSQL.quoteName(grant.Role)
		named = append(named, role)
		if grant.Bypass {
			namedForBypass = append(namedForBypass, role)
		}
	}

	return strings.NewReplacer(
		"named CONSTANT regrole[] := '{}'", "named CONSTANT regrole[] := "+postgresArray(named),
		"named_for_bypass CONSTANT regrole[] := '{}'", "named_for_bypass CONSTANT regrole[] := "+postgresArray(namedForBypass),
	).Replace(script), nil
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
