package sqlfence_test

// A race has three acts on one row, each of them a transaction or two. The tests of the migration put its steps between the acts.
// So a holder reads under one version of the fence, somebody interferes under another, and the holder writes under a third.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// raceAct is something that happens to the row of a race.
type raceAct struct {
	token      int    // of the holder, or 0 for a program that takes no lock
	statements string // separated by semicolons; $table and $id stand for the row
	rollBack   bool
}

func reads(token int) raceAct {
	return raceAct{token: token, statements: "SELECT * FROM $table WHERE id = $id"}
}

func rollsBack(act raceAct) raceAct { return raceAct{act.token, act.statements, true} }

// saves writes the holder's token as the balance, whether or not the row exists.
func saves(token int) raceAct {
	const upsert = "INSERT INTO $table (id, balance) VALUES ($id, %[1]d) ON CONFLICT (id) DO UPDATE SET balance = %[1]d"
	return raceAct{token: token, statements: fmt.Sprintf(upsert, token)}
}

var (
	strangerInserts = raceAct{statements: "INSERT INTO $table (id, balance) VALUES ($id, 100)"}
	adminRepairs    = raceAct{statements: "SELECT fencelock.bypass(); UPDATE $table SET balance = 7 WHERE id = $id"}
	fenceGoesBack   = raceAct{statements: "DELETE FROM $fences WHERE guard = '$table/$id'"}
)

// raceKind is a race, and how it must end.
type raceKind struct {
	name    string
	table   string
	exists  bool // the row is there at first, with the balance 100
	acts    [3]raceAct
	refusal string // of the last act; the others must succeed
	balance string
}

var raceKinds = []raceKind{
	// A bypass spoils the receipts of all new locks, so it comes before every act of the other races.
	{"a bypass", "accounts", true, [3]raceAct{reads(33), adminRepairs, saves(33)}, "FL006", "7"},

	{"a healthy holder", "accounts", true, [3]raceAct{reads(33), rollsBack(saves(33)), saves(33)}, "", "33"},
	{"a healthy holder that has rolled back", "accounts", false, [3]raceAct{rollsBack(reads(33)), reads(33), saves(33)}, "", "33"},
	{"a holder that creates its row", "accounts", false, [3]raceAct{reads(33), saves(33), saves(33)}, "", "33"},
	{"the successor after an insert", "accounts", false, [3]raceAct{reads(33), strangerInserts, saves(34)}, "", "34"},
	{"a free insert", "sessions", false, [3]raceAct{reads(33), strangerInserts, saves(33)}, "", "33"},

	{"an overtaken holder", "accounts", true, [3]raceAct{reads(33), saves(34), saves(33)}, "FL001", "34"},
	{"an older holder after a rollback", "accounts", true, [3]raceAct{rollsBack(reads(34)), saves(33), saves(34)}, "FL006", "33"},
	{"a lost commit", "accounts", true, [3]raceAct{reads(33), fenceGoesBack, saves(33)}, "FL008", "100"},

	{"an insert", "accounts", false, [3]raceAct{reads(33), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after a rollback", "accounts", false, [3]raceAct{rollsBack(reads(33)), strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after the holder's delete", "accounts", true,
		[3]raceAct{{token: 33, statements: "DELETE FROM $table WHERE id = $id"}, strangerInserts, saves(33)}, "FL006", "100"},
	{"an insert after the holder's own into another table", "accounts", false,
		[3]raceAct{{token: 33, statements: "INSERT INTO profiles (id) VALUES ($id)"}, strangerInserts, saves(33)}, "FL006", "100"},
}

// raceSchedule says after how many steps of the migration each act is due.
type raceSchedule [3]int

// race is a raceKind on a row of its own.
type race struct {
	raceKind
	m        *migration
	id       int
	used     bool // an earlier holder has passed the lock's fence
	schedule raceSchedule
	acted    []int                    // the points at which its acts have happened
	receipts map[int]releasedReceipts // by token
}

func (r *race) String() string {
	return fmt.Sprintf("%s (%s/%d, used before: %t, acts at the points %v)", r.name, r.table, r.id, r.used, r.acted)
}

// prepareRaces returns a race of each kind for each schedule, once with a new lock and once with a used one.
func (m *migration) prepareRaces(schedules []raceSchedule, steps int) []*race {
	var races []*race
	for i, kind := range raceKinds {
		for _, schedule := range schedules {
			switch {
			case kind.acts[1] == adminRepairs && (m.dialect != sqlfence.PostgreSQL || schedule[1] > 0):
				continue
			case kind.acts[1] == strangerInserts && kind.refusal != "" && m.release == firstRelease && schedule[0] < steps:
				continue
			}

			for _, used := range []bool{false, true} {
				// In SQLite, an insert spoils the receipts of new locks that end in the same two characters, so each kind has its own.
				id := 100*(len(races)+1) + 10 + i
				r := &race{raceKind: kind, m: m, id: id, used: used, schedule: schedule, receipts: map[int]releasedReceipts{}}
				races = append(races, r)

				var err error
				if kind.exists {
					err = r.perform(m.t.Context(), strangerInserts)
				}
				if used {
					err = errors.Join(err, r.perform(m.t.Context(), reads(32)))
				}
				if err != nil {
					m.t.Fatalf("%s: %v", r, err)
				}
			}
		}
	}
	return races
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
			if got := r.m.value(r.m.t, r.fill("SELECT balance FROM $table WHERE id = $id")); got != r.balance {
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
	return strings.NewReplacer("$table", r.table, "$id", strconv.Itoa(r.id), "$fences", r.m.table("fence")).Replace(statement)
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
