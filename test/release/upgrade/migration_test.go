//go:build release && linux

package upgrade

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

var dialects = map[string]sqlfence.Dialect{"pgx": sqlfence.PostgreSQL, "mysql": sqlfence.MySQL, "sqlite": sqlfence.SQLite}

// The SQL steps of the changelog are taken while a program of the last release keeps depositing, and racing with inserts.
// In the end, each account has exactly the deposits that were acknowledged. The tests of package sqlfence try each moment
// between two statements of the migration; this one adds the transactions that are open during a statement.
func TestSQLMigrationUnderLoad(t *testing.T) {
	source := t.TempDir()
	extract(t, lastRelease(t), source)
	installer := buildFenceProgram(t, "old", source)
	previous, current := buildProgram(t, "holders", source), buildProgram(t, "holders", root)

	for name, newPlace := range sqlPlaces {
		for way, newSteps := range map[string]migrationSteps{"by a program": stepsOfAProgram, "by a script": stepsOfAScript} {
			t.Run(name+"/"+way, func(t *testing.T) {
				p := newPlace(t)
				db := require.Must(sql.Open(p.kind, p.address))(t)
				defer db.Close()
				require.Must(db.Exec("CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)"))(t)
				installer.want(t, p, "ok", "", "-", "install")

				old := startDepositor(t, previous, p, 0)
				old.awaitProgress(t)
				fence := require.Must(sqlfence.New(sqlfence.Config{Dialect: dialects[p.kind]}))(t)
				for _, step := range newSteps(t, fence, db, dialects[p.kind]) {
					repeatIfBusy(t, step)
					old.awaitProgress(t)
				}

				installer.wantRefused(t, p)
				upgraded := startDepositor(t, current, p, 1)
				upgraded.awaitProgress(t)
				old.awaitProgress(t)
				wantDeposits(t, db, old.finish(t)+upgraded.finish(t))
			})
		}
	}
}

// migrationSteps returns the commands that migrate a fence.
type migrationSteps func(t *testing.T, fence *sqlfence.Fence, db *sql.DB, dialect sqlfence.Dialect) []func() error

// accountsProtection is the one that testdata/fence installs.
var accountsProtection = sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id"}

func stepsOfAProgram(t *testing.T, fence *sqlfence.Fence, db *sql.DB, _ sqlfence.Dialect) []func() error {
	return []func() error{
		func() error { return fence.Install(t.Context(), db) },
		func() error { return fence.Protect(t.Context(), db, accountsProtection) },
	}
}

// stepsOfAScript runs what "fencelock sql --protect" prints, which begins with the installation.
func stepsOfAScript(t *testing.T, fence *sqlfence.Fence, db *sql.DB, dialect sqlfence.Dialect) []func() error {
	script := slices.Concat(require.Must(fence.InstallSQL())(t), require.Must(fence.ProtectSQL(accountsProtection))(t))
	if dialect == sqlfence.PostgreSQL { // as psql -1 does
		script = slices.Concat([]string{"BEGIN"}, script, []string{"COMMIT"})
	}
	db.SetMaxIdleConns(0) // a shell's connection ends with the script

	return []func() error{func() error {
		shell := require.Must(db.Conn(t.Context()))(t)
		defer shell.Close()
		for _, statement := range script {
			if _, err := shell.ExecContext(t.Context(), statement); err != nil {
				return err
			}
		}
		return nil
	}}
}

var isBusy = regexp.MustCompile(`(?i)lock (wait )?timeout|deadlock|database is locked`)

// repeatIfBusy repeats a command that has given way to the holders, as the changelog tells users to.
func repeatIfBusy(t *testing.T, command func() error) {
	t.Helper()
	const attempts = 5
	err := command()
	for i := 1; i < attempts && err != nil && isBusy.MatchString(err.Error()); i++ {
		t.Logf("repeating a step after: %v", err)
		err = command()
	}
	require.NoError(t, err)
}

// depositor is a running testdata/holders.
type depositor struct {
	cmd     *exec.Cmd
	input   io.Closer
	reports string // the path of its output
}

func startDepositor(t *testing.T, program string, p place, number int) depositor {
	output := require.Must(os.Create(filepath.Join(t.TempDir(), "reports")))(t)
	defer output.Close()

	cmd := exec.CommandContext(t.Context(), program, string(dialects[p.kind]), p.kind, p.address, strconv.Itoa(number))
	cmd.Stdout, cmd.Stderr = output, os.Stderr
	input := require.Must(cmd.StdinPipe())(t)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has ended by then
	return depositor{cmd, input, output.Name()}
}

// finish ends the program, and returns all its reports.
func (d depositor) finish(t *testing.T) string {
	t.Helper()
	require.NoError(t, errors.Join(d.input.Close(), d.cmd.Wait()))
	return require.File(t, d.reports)
}

// awaitProgress returns after further deposits by holders, and further inserts.
func (d depositor) awaitProgress(t *testing.T) {
	t.Helper()
	for _, report := range []*regexp.Regexp{regexp.MustCompile(`deposited \d+ 1\n`), regexp.MustCompile(`deposited \d+ 100\n`)} {
		count := func() int { return len(report.FindAllString(require.File(t, d.reports), -1)) }
		before := count()
		require.Eventually(t, testTimeout, 50*time.Millisecond, "more of "+report.String(), func() bool { return count() >= before+10 })
	}
}

var number = regexp.MustCompile(`\d{2,}`)

// wantDeposits compares the balances with the reports of testdata/holders.
func wantDeposits(t *testing.T, db *sql.DB, reports string) {
	t.Helper()
	acknowledged, uncertain, failures := map[int]int{}, map[int]int{}, map[string]int{}
	for line := range strings.Lines(reports) {
		var outcome string
		var id, amount int
		require.Must(fmt.Sscan(line, &outcome, &id, &amount))(t)
		switch outcome {
		case "deposited":
			acknowledged[id] += amount
		case "uncertain":
			uncertain[id] += amount
		case "failed":
			failures[number.ReplaceAllString(strings.SplitN(line, " ", 4)[3], "N")]++
		}
	}
	for _, failure := range slices.Sorted(maps.Keys(failures)) {
		t.Logf("%d times: %s", failures[failure], failure)
	}

	for id, want := range acknowledged {
		var got int
		require.NoError(t, db.QueryRow(fmt.Sprint("SELECT balance FROM accounts WHERE id = ", id)).Scan(&got))
		if got < want || got > want+uncertain[id] {
			t.Errorf("account %d: got the balance %d, want %d and at most %d from uncertain deposits", id, got, want, uncertain[id])
		}
	}
}
