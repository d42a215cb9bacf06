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
	mayChangeRows = regexp.MustCompile(`^(INSERT|UPDATE|DELETE|CALL|SELECT|DO \$\$) `)
)

// sqlText returns a statement on one line, without its comments.
func sqlText(statement string) string {
	return strings.Join(strings.Fields(sqlComment.ReplaceAllString(statement, "")), " ")
}

// anyError is what holders may get in the middle of a command whose statements commit one by one. MySQL cannot replace a procedure,
// nor SQLite a view, and PostgreSQL grants new functions last.
var anyError = regexp.MustCompile(``)

// stepsOfAShell returns the statements of "fencelock sql" and then those of each --protect, with a commit after each. A statement
// that changes nothing, or leaves the others locked out, is one step with the next.
func (m *migration) stepsOfAShell() []migrationStep {
	names, commands := []string{"installation"}, [][]string{require.Must(m.fence.InstallSQL())(m.t)}
	for _, p := range releasedProtections {
		names = append(names, p.Table)
		commands = append(commands, require.Must(m.fence.ProtectSQL(p))(m.t))
	}

	rehearsal := newMigration(m.t, m.dialect, m.release)
	shell, rehearsalShell := m.single(m.t), rehearsal.single(m.t)

	var steps []migrationStep
	before := rehearsal.definitions()
	for command, statements := range commands {
		start := 0
		for i, statement := range statements {
			require.NoError(m.t, runEach(m.t.Context(), rehearsalShell, statement))
			if rehearsal.locksOthersOut(rehearsalShell) {
				continue
			}
			after := rehearsal.definitions()
			changes := !slices.Equal(after, before) || mayChangeRows.MatchString(sqlText(statement))
			if !changes && i+1 < len(statements) {
				continue
			}
			before = after

			together := statements[start : i+1]
			start = i + 1
			name := fmt.Sprintf("%s: %.70q", names[command], sqlText(statement))
			take := func() error { return runEach(m.t.Context(), shell, together...) }
			steps = append(steps, migrationStep{name, take, anyError})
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

// This is TestMigration for both releases, with the acts in every place.
func TestMigrationOfEachRelease(t *testing.T) {
	eachRelease(t, []string{firstRelease, lastRelease}, func(m *migration, fresh []string) {
		m.underHolders(m.stepsOfAProgram(), allRaces,
			[]raceSchedule{{0, 0, 1}, {0, 0, 2}, {0, 1, 1}, {0, 1, 2}, {0, 2, 2}, {1, 1, 1}, {1, 1, 2}, {1, 2, 2}, {2, 2, 2}})
		m.wantLikeNew(fresh)
		m.wantOldInstallerRefused()
	})
}

// For each point between two statements, each race has its acts before the migration, at that point or afterwards, in every way.
func TestMigrationBetweenAnyTwoStatements(t *testing.T) {
	eachRelease(t, []string{firstRelease, lastRelease}, func(m *migration, fresh []string) {
		steps := m.stepsOfAShell()
		last := len(steps)

		protectsProfiles := func(step migrationStep) bool { return strings.HasPrefix(step.name, "profiles: ") }
		schedules := []raceSchedule{{last, last, last}}
		for i := range 1 + slices.IndexFunc(steps, protectsProfiles) { // the races are about accounts
			schedules = append(schedules, raceSchedule{0, 0, i}, raceSchedule{0, i, i}, raceSchedule{i, i, i},
				raceSchedule{0, i, last}, raceSchedule{i, i, last}, raceSchedule{i, last, last})
		}
		slices.SortFunc(schedules, func(a, b raceSchedule) int { return slices.Compare(a[:], b[:]) })
		m.underHolders(steps, harmfulRaces, slices.Compact(schedules))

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
		m.underHolders(append(m.stepsOfAProgram(), protect), allRaces, []raceSchedule{{0, 3, 3}, {2, 2, 3}, {2, 3, 3}, {3, 3, 3}})
	})
}

// The installation stops after each of its statements in turn. Either it has failed, or an old program starts before it goes on.
// Holders may then be shut out, but nothing is lost, and the next installation completes the migration.
func TestDisturbedMigration(t *testing.T) {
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

					steps := append([]migrationStep{{disturbance, install, anyError}}, m.stepsOfAProgram()...)
					m.underHolders(steps, harmfulRaces, []raceSchedule{{0, 1, 1}})
					m.wantLikeNew(fresh)
				})
			}
		}
	})
}
