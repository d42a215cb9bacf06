//go:build release

package sqlfence_test

import (
	"database/sql"
	"database/sql/driver"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

var (
	sqlComment    = regexp.MustCompile(`--.*`)
	mayChangeRows = regexp.MustCompile(`\b(INSERT INTO|UPDATE|DELETE FROM|CALL|SELECT fencelock)\b`)
)

// outages has the errors that are tolerated in the middle of a command. MySQL cannot replace a procedure, nor SQLite a view.
var outages = map[sqlfence.Dialect]*regexp.Regexp{
	sqlfence.MySQL:  regexp.MustCompile(`PROCEDURE \S+ does not exist|FL007`),
	sqlfence.SQLite: regexp.MustCompile(`no such table: (main\.)?fencelock_|cannot modify fencelock_|FL007`),
}

// stepsOfAShell returns the statements of "fencelock sql" and then those of each --protect, with a commit after each. A statement
// that changes nothing, or leaves the others locked out, is one step with the next.
func (m *migration) stepsOfAShell() []migrationStep {
	commands := [][]string{require.Must(m.fence.InstallSQL())(m.t)}
	for _, p := range releasedProtections {
		commands = append(commands, require.Must(m.fence.ProtectSQL(p))(m.t))
	}

	rehearsal := newMigration(m.t, m.dialect, m.release)
	shell, rehearsalShell := m.single(m.t), rehearsal.single(m.t)

	var steps []migrationStep
	before := rehearsal.definitions()
	for _, statements := range commands {
		start := 0
		for i, statement := range statements {
			require.NoError(m.t, runEach(m.t.Context(), rehearsalShell, statement))
			if rehearsal.locksOthersOut(rehearsalShell) {
				continue
			}
			after := rehearsal.definitions()
			if slices.Equal(after, before) && !mayChangeRows.MatchString(statement) && i+1 < len(statements) {
				continue
			}
			before = after

			together := statements[start : i+1]
			start = i + 1
			name := fmt.Sprintf("%.70q", strings.Join(strings.Fields(sqlComment.ReplaceAllString(statement, "")), " "))
			take := func() error { return runEach(m.t.Context(), shell, together...) }
			steps = append(steps, migrationStep{name, take, outages[m.dialect]})
		}
		steps[len(steps)-1].outage = betweenCommands
	}
	steps[len(steps)-1].outage = nil
	return steps
}

// locksOthersOut reports whether a connection has locked tables in MariaDB or MySQL, or is in a transaction in SQLite.
func (m *migration) locksOthersOut(conn *sql.Conn) bool {
	switch m.dialect {
	case sqlfence.MySQL:
		return require.Must(queryText(m.t.Context(), conn, "SHOW OPEN TABLES WHERE In_use > 0 AND `Database` = DATABASE()"))(m.t) != "no rows"
	case sqlfence.SQLite:
		return runEach(m.t.Context(), conn, "BEGIN", "ROLLBACK") != nil
	}
	return false
}

// For each point between two statements, each race has its acts before the migration, at that point or afterwards, in every way.
func TestMigrationBetweenAnyTwoStatements(t *testing.T) {
	eachRelease(t, []string{firstRelease, lastRelease}, func(m *migration, fresh []string) {
		steps := m.stepsOfAShell()
		last := len(steps)

		var schedules []raceSchedule
		for i := range last + 1 {
			schedules = append(schedules, raceSchedule{0, 0, i}, raceSchedule{0, i, i}, raceSchedule{i, i, i},
				raceSchedule{0, i, last}, raceSchedule{i, i, last}, raceSchedule{i, last, last})
		}
		slices.SortFunc(schedules, func(a, b raceSchedule) int { return slices.Compare(a[:], b[:]) })
		m.underHolders(steps, slices.Compact(schedules))

		m.wantLikeNew(fresh)
		m.wantOldInstallerRefused()
	})
}

// An old program may call Protect without Install. Whether or not that succeeds, the tables stay protected.
func TestMigratedFenceSurvivesOldProtect(t *testing.T) {
	eachRelease(t, []string{lastRelease}, func(m *migration, _ []string) {
		protect := migrationStep{"the old Protect", func() error {
			m.t.Log("the old Protect has returned", m.runScript(m.recorded.Protect...))
			return nil
		}, nil}
		m.underHolders(append(m.stepsOfAProgram(), protect), []raceSchedule{{0, 3, 3}, {2, 2, 3}, {2, 3, 3}, {3, 3, 3}})
	})
}

// The installation stops after each of its statements in turn. Either it has failed, or an old program starts before it goes on.
// Holders may then be shut out, but nothing is lost, and the next installation completes the migration.
func TestDisturbedMigration(t *testing.T) {
	anything := regexp.MustCompile(``)
	eachRelease(t, []string{lastRelease}, func(m *migration, fresh []string) {
		statements := require.Must(m.fence.InstallSQL())(m.t)
		for n := 1; n < len(statements); n++ {
			for _, disturbance := range []string{"a failure", "an old installer"} {
				m.t.Run(fmt.Sprint(disturbance, " after ", n), func(t *testing.T) {
					m := newMigration(t, m.dialect, m.release)
					install := func() error {
						shell := m.single(t)
						defer shell.Raw(func(any) error { return driver.ErrBadConn }) // closes it
						if err := runEach(t.Context(), shell, statements[:n]...); err != nil || disturbance == "a failure" {
							return err
						}
						if m.locksOthersOut(shell) {
							t.Skip("the old installer has to wait")
						}
						t.Log("the old installer has returned", m.runScript(m.recorded.Install...))
						t.Log("the new one has returned", runEach(t.Context(), shell, statements[n:]...))
						return nil
					}

					steps := append([]migrationStep{{disturbance, install, anything}}, m.stepsOfAProgram()...)
					m.underHolders(steps, []raceSchedule{{0, 1, 1}, {1, 1, 3}})
					m.wantLikeNew(fresh)
				})
			}
		}
	})
}
