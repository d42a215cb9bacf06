package sqlfence_test

// These tests migrate the fences of earlier releases, which testdata/releases has recorded, while their holders go on working.
// install_migration_races_test.go says what the holders do. test/release/upgrade repeats this with a release's own programs.

import (
	"compress/gzip"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	firstRelease = "19a61f08" // does not tell a holder of an insert without its lock
	lastRelease  = "19cb634f"
)

// releasedProtections are those of testdata/releases/record.sh.
var releasedProtections = []sqlfence.Protection{
	{Table: "accounts", Guard: "accounts/", Column: "id", Only: []string{"balance"}},
	{Table: "profiles", Guard: "accounts/", Column: "id"},
	{Table: "cards", Guard: "accounts/", Column: "account"},
	{Table: "sessions", Guard: "sessions/", Column: "id", FreeDeletes: true, FreeInserts: true},
	{Table: "settings", Guard: "settings"},
}

// recording has the statements of a release.
type recording struct{ Install, Protect []string }

func readRecording(t *testing.T, dialect sqlfence.Dialect, release string) (r recording) {
	file := require.Must(os.Open(fmt.Sprintf("testdata/releases/%s-%s.json.gz", release, dialect)))(t)
	defer file.Close()
	require.NoError(t, json.NewDecoder(require.Must(gzip.NewReader(file))(t)).Decode(&r))
	return r
}

// migration is a database with the tables of releasedProtections, each of which has the row 1.
type migration struct {
	*database // as the fence's owner
	t         *testing.T
	fence     *sqlfence.Fence

	release  string
	recorded recording
	app      *database // may pass the fence
	admin    *database // may also bypass it, in PostgreSQL
}

// newUnfencedMigration returns a database that has no fence.
func newUnfencedMigration(t *testing.T, dialect sqlfence.Dialect) *migration {
	m := &migration{database: open(t, dialect), t: t, fence: newFence(t, sqlfence.Config{Dialect: dialect})}
	for _, p := range releasedProtections {
		m.exec(t, "CREATE TABLE "+p.Table+" (id VARCHAR(20) PRIMARY KEY, account INT, balance INT, note INT)",
			"INSERT INTO "+p.Table+" VALUES ('1', 1, 100, 0)")
	}

	switch dialect {
	case sqlfence.PostgreSQL: // roles belong to the server, and the recordings name these
		m.exec(t, `DO $$ BEGIN CREATE ROLE released_app LOGIN; CREATE ROLE released_admin LOGIN;
			EXCEPTION WHEN duplicate_object THEN END $$`, "GRANT ALL ON ALL TABLES IN SCHEMA public TO released_app, released_admin")
		m.app = connect(t, dialect, strings.Replace(m.dsn, "postgres@", "released_app@", 1))
		m.admin = connect(t, dialect, strings.Replace(m.dsn, "postgres@", "released_admin@", 1))
	case sqlfence.MySQL:
		m.app = m.createUser(t, "app", prunerPrivileges)
	case sqlfence.SQLite:
		m.app = connect(t, dialect, m.dsn)
	}
	return m
}

// newMigration returns a database as a release has left it. The floor of "pruned/" is 50.
func newMigration(t *testing.T, dialect sqlfence.Dialect, release string) *migration {
	m := newUnfencedMigration(t, dialect)
	m.release, m.recorded = release, readRecording(t, dialect, release)
	require.NoError(t, m.runScript(slices.Concat(m.recorded.Install, m.recorded.Protect)...))
	m.exec(t, m.call("prune", "'pruned/', 50"))
	return m
}

// runScript runs statements as a shell does: on a connection of its own, and up to the first error.
func (m *migration) runScript(statements ...string) error {
	shell := connect(m.t, m.dialect, m.dsn)
	defer shell.Close()
	conn := shell.single(m.t)
	defer conn.Close()
	return runEach(m.t.Context(), conn, statements...)
}

func runEach(ctx context.Context, conn *sql.Conn, statements ...string) error {
	for _, statement := range statements {
		if _, err := conn.ExecContext(ctx, statement); err != nil {
			return fmt.Errorf("%.100s: %w", statement, err)
		}
	}
	return nil
}

// migrationStep is a part of a migration, during which no holder acts.
type migrationStep struct {
	name string
	take func() error

	// outage matches the errors that healthy holders and ordinary writes may get until the next step, or is nil.
	outage *regexp.Regexp
}

// betweenCommands matches what a holder in MariaDB and MySQL may get until its tables have been protected again.
var betweenCommands = regexp.MustCompile(`FL007: \w+ has old triggers`)

// stepsOfAProgram returns what a program does when it starts. It names no grants.
func (m *migration) stepsOfAProgram() []migrationStep {
	install := func() error { return m.fence.Install(m.t.Context(), m) }
	protect := func() error {
		for _, p := range releasedProtections {
			if err := m.fence.Protect(m.t.Context(), m, p); err != nil {
				return err
			}
		}
		return nil
	}
	return []migrationStep{{"Install", install, betweenCommands}, {"Protect", protect, nil}}
}

func (m *migration) takeAll(steps []migrationStep) {
	m.t.Helper()
	for _, step := range steps {
		require.NoError(m.t, step.take())
	}
}

// checkRules checks that the floor, the grants and the protections with their flags are in force. It returns the errors of
// statements that should have been admitted, and of refusals that have another reason.
func (m *migration) checkRules(when string) (outages []error) {
	type rule struct {
		user      *database
		statement string
		refusal   string // "" if it is admitted
	}
	rules := []rule{
		{m.app, "UPDATE accounts SET balance = 0 WHERE id = '1'", "is refused"},
		{m.app, "UPDATE accounts SET note = 1 WHERE id = '1'", ""},
		{m.app, "DELETE FROM accounts WHERE id = '1'", "is refused"},
		{m.app, "INSERT INTO accounts (id) VALUES ('2')", ""},
		{m.app, "UPDATE profiles SET note = 1 WHERE id = '1'", "is refused"},
		{m.app, "INSERT INTO cards (id, account) VALUES ('2', 1)", "is refused"},
		{m.app, "UPDATE sessions SET note = 1 WHERE id = '1'", "is refused"},
		{m.app, "DELETE FROM sessions WHERE id = '1'", ""},
		{m.app, "INSERT INTO settings (id) VALUES ('2')", "is refused"},
		{m.app, m.call("advance", "'pruned/1', 49"), "FL002"},
		{m.app, m.call("advance", "'pruned/1', 50"), ""},
	}
	if m.dialect == sqlfence.PostgreSQL {
		rules = append(rules, rule{m.app, "SELECT fencelock.bypass()", "permission denied"},
			rule{m.admin, "SELECT fencelock.bypass(); DELETE FROM accounts WHERE id = '1'", ""})
	}

	for _, rule := range rules {
		tx := require.Must(rule.user.BeginTx(m.t.Context(), nil))(m.t)
		_, err := tx.ExecContext(m.t.Context(), rule.statement)
		require.NoError(m.t, tx.Rollback())

		switch {
		case err == nil && rule.refusal != "":
			m.t.Errorf("%s: %s was admitted, want %q", when, rule.statement, rule.refusal)
		case err != nil && (rule.refusal == "" || !strings.Contains(err.Error(), rule.refusal)):
			outages = append(outages, fmt.Errorf("%s: %w", rule.statement, err))
		}
	}
	return outages
}

// definitions returns the database's columns, routines and triggers, each on a line.
func (m *migration) definitions() []string {
	return m.lines(map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: `SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'fencelock'::regnamespace
			UNION ALL SELECT replace(pg_get_triggerdef(oid), tgrelid::text, 'OID') FROM pg_trigger
			UNION ALL SELECT concat_ws(' ', table_name, column_name, data_type, is_nullable, column_default)
			FROM information_schema.columns WHERE table_schema = 'fencelock'`,
		sqlfence.MySQL: `SELECT CONCAT_WS(' ', routine_name, routine_definition)
			FROM information_schema.routines WHERE routine_schema = DATABASE()
			UNION ALL SELECT CONCAT_WS(' ', trigger_name, action_timing, action_order, action_statement)
			FROM information_schema.triggers WHERE trigger_schema = DATABASE()
			UNION ALL SELECT CONCAT_WS(' ', table_name, column_name, column_type, is_nullable, column_default)
			FROM information_schema.columns WHERE table_schema = DATABASE()`,
		sqlfence.SQLite: `SELECT sql FROM sqlite_master WHERE type IN ('view', 'trigger')
			UNION ALL SELECT concat_ws(' ', t.name, c.name, c.type, c."notnull", c.dflt_value)
			FROM sqlite_master AS t, pragma_table_info(t.name) AS c WHERE t.type = 'table'`,
	}[m.dialect])
}

// lines returns the sorted values of a query with one column.
func (m *migration) lines(query string) []string {
	rows := require.Must(m.QueryContext(m.t.Context(), query))(m.t)
	defer rows.Close()

	var lines []string
	for rows.Next() {
		var line string
		require.NoError(m.t, rows.Scan(&line))
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	require.NoError(m.t, rows.Err())
	return slices.Sorted(slices.Values(lines))
}

func wantSameLines(t *testing.T, what string, got, want []string) {
	t.Helper()
	if slices.Equal(got, want) {
		return
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			t.Errorf("%s: unexpected: %.200s", what, line)
		}
	}
	for _, line := range want {
		if !slices.Contains(got, line) {
			t.Errorf("%s: missing: %.200s", what, line)
		}
	}
}

// freshDefinitions returns the definitions of a database that has never had an earlier version.
func freshDefinitions(t *testing.T, dialect sqlfence.Dialect) []string {
	fresh := newUnfencedMigration(t, dialect)
	fresh.takeAll(fresh.stepsOfAProgram())
	return fresh.definitions()
}

// leftBehind matches what only the last release's triggers use in MariaDB and MySQL. No installation knows when these are all gone.
var leftBehind = regexp.MustCompile(`^fencelock_(foresee|digest|protection digest) `)

// wantLikeNew compares the database with the result of freshDefinitions.
func (m *migration) wantLikeNew(fresh []string) {
	m.t.Helper()
	wantSameLines(m.t, "after the migration", slices.DeleteFunc(m.definitions(), leftBehind.MatchString), fresh)
}

// wantOldInstallerRefused runs the release's installation again.
func (m *migration) wantOldInstallerRefused() {
	m.t.Helper()
	state := func() []string {
		return append(m.definitions(), m.value(m.t, "SELECT version FROM "+m.table("installation")))
	}

	before := state()
	err := m.runScript(m.recorded.Install...)
	if err == nil || !strings.Contains(err.Error(), "FL007: a newer version") {
		m.t.Errorf("the installer of %s: got %v, want FL007", m.release, err)
	}
	wantSameLines(m.t, "after the installer of "+m.release, state(), before)
}

// underHolders takes the steps of a migration. Before the first and after each, it checks the rules, and lets the holders act.
func (m *migration) underHolders(steps []migrationStep, kinds []raceKind, schedules []raceSchedule) {
	races := m.prepareRaces(kinds, schedules, len(steps))
	fences := "SELECT CONCAT(guard, ' ', token) FROM " + m.table("fence")

	for point, step := range slices.Concat([]migrationStep{{"nothing", func() error { return nil }, nil}}, steps) {
		when := fmt.Sprintf("at point %d, after %s", point, step.name)
		before := m.lines(fences)
		require.NoError(m.t, step.take())
		wantSameLines(m.t, "the fences "+when, m.lines(fences), before)

		outages := m.checkRules(when)
		for _, race := range races {
			ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
			if err := race.catchUp(ctx, point); err != nil {
				outages = append(outages, fmt.Errorf("%s: %w", race, err))
			}
			cancel()
		}

		if i := slices.IndexFunc(outages, func(err error) bool { return step.outage == nil || !step.outage.MatchString(err.Error()) }); i >= 0 {
			m.t.Errorf("%s: %v", when, outages[i])
		} else if len(outages) > 0 {
			m.t.Logf("%s: %d failures, such as %v", when, len(outages), outages[0])
		}
	}
}

// eachRelease runs a test for each release in every kind of database.
func eachRelease(t *testing.T, releases []string, test func(m *migration, fresh []string)) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		t.Run(string(dialect), func(t *testing.T) {
			fresh := freshDefinitions(t, dialect)
			for _, release := range releases {
				t.Run(release, func(t *testing.T) { test(newMigration(t, dialect, release), fresh) })
			}
		})
	}
}

// A program takes both steps when it starts. Afterwards, the database is like a new one.
func TestMigration(t *testing.T) {
	eachRelease(t, []string{lastRelease}, func(m *migration, fresh []string) {
		m.underHolders(m.stepsOfAProgram(), allRaces, []raceSchedule{{0, 0, 1}, {0, 1, 2}})
		m.wantLikeNew(fresh)
		m.wantOldInstallerRefused()
	})
}

// A holder has found its row missing. The table is then replaced by a copy that has the row, and the last release protects that.
func TestMigrationKeepsAnInsertIntoACopy(t *testing.T) {
	m := newMigration(t, sqlfence.PostgreSQL, lastRelease)
	pass := m.call("advance", "'accounts/7', 33")
	require.NoError(t, m.runScript("BEGIN", pass, "COMMIT",
		"CREATE TABLE copy (LIKE accounts INCLUDING ALL)", "DROP TABLE accounts", "ALTER TABLE copy RENAME TO accounts",
		"INSERT INTO accounts (id) VALUES ('7')"))
	require.NoError(t, m.runScript(m.recorded.Protect...))

	m.takeAll(m.stepsOfAProgram())
	wantMessage(t, m.runScript("BEGIN", pass), "FL006")
}

// Under the same version, the last release's installer could put its own schema back.
func TestChangedSchemaHasANewVersion(t *testing.T) {
	version := regexp.MustCompile(`The fence of fencelock, version \d+`)
	for dialect, grants := range map[sqlfence.Dialect][]sqlfence.Grant{
		sqlfence.PostgreSQL: {{Role: "released_app"}, {Role: "released_admin", Bypass: true}},
		sqlfence.MySQL:      nil,
		sqlfence.SQLite:     nil,
	} {
		released := strings.Join(readRecording(t, dialect, lastRelease).Install, ";")
		current := strings.Join(require.Must(newFence(t, sqlfence.Config{Dialect: dialect}).InstallSQL(grants...))(t), ";")
		if current != released && version.FindString(current) == version.FindString(released) {
			t.Errorf("%s: the schema has changed since %s, but not its version", dialect, lastRelease)
		}
	}
}
