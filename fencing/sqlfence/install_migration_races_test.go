package sqlfence_test

// A race has three acts on one row, each of them a transaction or two. The tests of the migration put its steps between the acts.
// So a holder reads under one version of the fence, somebody interferes under another, and the holder writes under a third.

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// raceAct is something that happens to the row of a race.
type raceAct struct {
	token      int    // of the holder, or 0 for a program that takes no lock
	statements string // separated by semicolons; $table and $id stand for the row
	rollBack   bool
}

func reads(token int) raceAct {
	return raceAct{token: token, statements: "SELECT * FROM $table WHERE id = '$id'"}
}

func rollsBack(act raceAct) raceAct { return raceAct{act.token, act.statements, true} }

// saves writes the holder's token as the balance, whether or not the row exists.
func saves(token int) raceAct {
	const upsert = "INSERT INTO $table (id, balance) VALUES ('$id', %[1]d) ON CONFLICT (id) DO UPDATE SET balance = %[1]d"
	return raceAct{token: token, statements: fmt.Sprintf(upsert, token)}
}

var (
	strangerInserts = raceAct{statements: "INSERT INTO $table (id, balance) VALUES ('$id', 100)"}
	adminRepairs    = raceAct{statements: "SELECT fencelock.bypass(); UPDATE $table SET balance = 7 WHERE id = '$id'"}
	fenceGoesBack   = raceAct{statements: "DELETE FROM $fences WHERE guard = '$table/$id'"}
)

// raceStart is the state in which a race finds its row and its lock.
type raceStart int

const (
	rowExists  raceStart = 1 << iota // with the balance 100
	lockIsUsed                       // an earlier holder has passed its fence
)

// raceKind is a race, and how it must end.
type raceKind struct {
	name    string
	table   string
	start   raceStart
	acts    [3]raceAct
	refusal string // of the last act; the others must succeed
	balance string
}

// needsMissingRows reports whether the race ends as it should only if the first act has noted that the row is missing, which the
// first release did not. Its holders miss an insert, and get FL006 if they have only rolled back at a new lock.
func (k raceKind) needsMissingRows() bool {
	if k.refusal == "" {
		return k.start == 0 && k.acts[0].rollBack
	}
	return k.acts[1] == strangerInserts
}

// harmlessRaces show that a healthy holder keeps its lock.
var harmlessRaces = []raceKind{
	{"a healthy holder", "accounts", rowExists | lockIsUsed, [3]raceAct{reads(33), rollsBack(saves(33)), saves(33)}, "", "33"},
	{"a healthy holder after a rollback", "accounts", 0, [3]raceAct{rollsBack(reads(33)), reads(33), saves(33)}, "", "33"},
	{"a holder that creates its row", "accounts", 0, [3]raceAct{reads(33), saves(33), saves(33)}, "", "33"},
	{"the successor after an insert", "accounts", 0, [3]raceAct{reads(33), strangerInserts, saves(34)}, "", "34"},
	{"a free insert", "sessions", lockIsUsed, [3]raceAct{reads(33), strangerInserts, saves(33)}, "", "33"},
}

// harmfulRaces would lose a write if the fence admitted their last act.
var harmfulRaces = []raceKind{
	// A bypass spoils the receipts of all new locks, so it comes before every act of the other races.
	{"a bypass", "accounts", rowExists, [3]raceAct{reads(33), adminRepairs, saves(33)}, "FL006", "7"},

	{"an overtaken holder", "accounts", lockIsUsed, [3]raceAct{reads(33), saves(34), saves(33)}, "FL001", "34"},
	{"an older holder after a rollback", "accounts", lockIsUsed, [3]raceAct{rollsBack(reads(34)), saves(33), saves(34)}, "FL006", "33"},
	{"an older first holder after a rollback", "accounts", 0, [3]raceAct{rollsBack(reads(34)), saves(33), saves(34)}, "FL006", "33"},
	{"a lost commit", "accounts", rowExists, [3]raceAct{reads(33), fenceGoesBack, saves(33)}, "FL008", "100"},

	{"an insert", "accounts", lockIsUsed, [3]raceAct{reads(33), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert under a first holder", "accounts", 0, [3]raceAct{reads(33), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after a rollback", "accounts", lockIsUsed, [3]raceAct{rollsBack(reads(33)), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after a first rollback", "accounts", 0, [3]raceAct{rollsBack(reads(33)), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after the holder's delete", "accounts", rowExists,
		[3]raceAct{{token: 33, statements: "DELETE FROM $table WHERE id = '$id'"}, strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after the holder's own into another table", "accounts", 0,
		[3]raceAct{{token: 33, statements: "INSERT INTO profiles (id) VALUES ('$id')"}, strangerInserts, saves(33)}, "FL006", "100"},
}

var allRaces = slices.Concat(harmfulRaces, harmlessRaces)

// raceSchedule says after how many steps of the migration each act is due.
type raceSchedule [3]int

// race is a raceKind on a row of its own.
type race struct {
	raceKind
	m        *migration
	id       string
	schedule raceSchedule
	acted    []int                    // the points at which its acts have happened
	receipts map[int]releasedReceipts // by token
}

func (r *race) String() string {
	return fmt.Sprintf("%s (%s/%s, acts at the points %v)", r.name, r.table, r.id, r.acted)
}

// prepareRaces returns a race of each kind for each schedule.
func (m *migration) prepareRaces(kinds []raceKind, schedules []raceSchedule, steps int) []*race {
	var races []*race
	for _, kind := range kinds {
		for _, schedule := range schedules {
			switch {
			case kind.acts[1] == adminRepairs && (m.dialect != sqlfence.PostgreSQL || schedule[1] > 0):
				continue
			case m.release == firstRelease && schedule[0] < steps && kind.needsMissingRows():
				continue
			}

			r := &race{raceKind: kind, m: m, id: raceID(len(races)), schedule: schedule, receipts: map[int]releasedReceipts{}}
			races = append(races, r)
			if kind.start&rowExists != 0 {
				require.NoError(m.t, r.perform(m.t.Context(), strangerInserts))
			}
			if kind.start&lockIsUsed != 0 {
				require.NoError(m.t, r.perform(m.t.Context(), reads(32)))
			}
		}
	}
	return races
}

// raceID returns the key of the nth race. It ends in two characters of its own, because in SQLite an insert spoils the receipts
// of all new locks with the same ending.
func raceID(n int) string {
	const digits = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	return fmt.Sprintf("%d-%c%c", n, digits[n/len(digits)%len(digits)], digits[n%len(digits)])
}

var refusesHolder = regexp.MustCompile(`FL00[1268]`)

// catchUp performs the acts that are due. If one fails although the fence has not refused the holder, catchUp returns the error,
// and the act stays due, as if its program tried again later.
func (r *race) catchUp(ctx context.Context, point int) error {
	for next := len(r.acted); next < len(r.acts) && r.schedule[next] <= point; next++ {
		err := r.perform(ctx, r.acts[next])
		got, want := refusesHolder.FindString(fmt.Sprint(err)), ""
		if err != nil && got == "" {
			return err
		}
		r.acted = append(r.acted, point)

		isLast := next == len(r.acts)-1
		if isLast {
			want = r.refusal
		}
		if got != want {
			r.m.t.Errorf("%s: got the error %v, want %q", r, err, want)
		}
		if isLast {
			if got := r.m.value(r.m.t, r.fill("SELECT balance FROM $table WHERE id = '$id'")); got != r.balance {
				r.m.t.Errorf("%s: got the balance %s, want %s", r, got, r.balance)
			}
		}
	}
	return nil
}

func (r *race) fill(statement string) string {
	if r.m.dialect == sqlfence.MySQL {
		statement = strings.Replace(statement, "ON CONFLICT (id) DO UPDATE SET", "ON DUPLICATE KEY UPDATE", 1)
	}
	return strings.NewReplacer("$table", r.table, "$id", r.id, "$fences", r.m.table("fence")).Replace(statement)
}

// perform runs an act in a transaction. A holder sends what Fence.Do has sent in both releases, except that it does not pass again
// after a rollback: that pass can fail, and then only the receipts protect it.
func (r *race) perform(ctx context.Context, act raceAct) error {
	user := r.m.app
	switch act {
	case adminRepairs:
		user = r.m.admin
	case fenceGoesBack:
		user = r.m.database
	}
	tx, err := user.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // does nothing after a commit

	var receipt string
	statements := strings.Split(r.fill(act.statements), "; ")
	if act.token != 0 {
		if receipt, err = r.pass(ctx, tx, act.token); err != nil {
			return err
		}
		r.receipts[act.token] = r.receipts[act.token].with(receipt, false)
		statements = append(statements, r.m.call("leave", r.fill(fmt.Sprint("'$table/$id', ", act.token))))
	}

	if err := execAll(statements...)(tx); err != nil || act.rollBack {
		return err
	}
	if err := tx.Commit(); err != nil || act.token == 0 {
		return err
	}
	r.receipts[act.token] = r.receipts[act.token].with(receipt, true)
	return nil
}

func (r *race) pass(ctx context.Context, tx *sql.Tx, token int) (receipt string, err error) {
	arguments := r.fill(fmt.Sprintf("'$table/$id', %d, '%s'", token, strings.Join(r.receipts[token], " ")))
	query := r.m.call("pass", arguments+", TRUE")
	switch r.m.dialect {
	case sqlfence.PostgreSQL:
		query = r.m.call("advance", arguments)
	case sqlfence.SQLite:
		if _, err := tx.ExecContext(ctx, query); err != nil {
			return "", err
		}
		query = r.fill("SELECT stem || passes FROM fencelock_fence WHERE guard = '$table/$id'")
	}
	err = tx.QueryRowContext(ctx, query).Scan(&receipt)
	return receipt, err
}

// releasedReceipts is what a holder shows: each prefix once, as its last committed receipt if it has one.
type releasedReceipts []string

func (shown releasedReceipts) with(receipt string, committed bool) releasedReceipts {
	prefix := receipt[:strings.LastIndex(receipt, ":")+1]
	i := slices.IndexFunc(shown, func(text string) bool { return strings.Contains(text, prefix) })
	switch {
	case i < 0:
		return append(shown, prefix)
	case committed:
		shown[i] = "committed-" + receipt
	}
	return shown
}
