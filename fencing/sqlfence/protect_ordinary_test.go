package sqlfence_test

// A transaction that takes no lock reads, stores, waits for and fails with the same things as it would without any protection.
// protect_ordinary_twins_test.go has the tables, their first rows, and the way in which scripts are compared.

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// In ordinaryScripts, $x, $y and $z stand for accounts that do not exist yet.
var ordinaryScripts = []struct{ name, script string }{
	{"insert, lock the parent, sum the children", `
		A BEGIN
		A INSERT INTO accounts (id) VALUES ($x)
		B INSERT INTO loans (branch, amount) VALUES (1, 100)
		A SELECT id FROM branches WHERE id = 1 FOR UPDATE
		A SELECT SUM(amount) FROM loans WHERE branch = 1`},
	{"sign up, then count", `
		A BEGIN
		A INSERT INTO accounts (email) VALUES ('c')
		B UPDATE branches SET opened = opened + 1 WHERE id = 1
		A UPDATE branches SET opened = opened + 1 WHERE id = 1
		B INSERT INTO accounts (email) VALUES ('d')`},
	{"writes that keep the balance start no snapshot", `
		A BEGIN
		A UPDATE accounts SET note = 1 WHERE id = 10
		A UPDATE cards SET note = 1, balance = balance WHERE id = 1
		A DELETE FROM accounts WHERE id = 20
		A DELETE FROM cards WHERE id = 2
		B INSERT INTO loans (amount) VALUES (100)
		A SELECT SUM(amount) FROM loans`},
	{"duplicates start no snapshot", `
		A BEGIN
		A INSERT IGNORE INTO accounts (id) VALUES (10)
		A INSERT INTO accounts (id) VALUES (20) ON CONFLICT (id) DO UPDATE SET note = 1
		A REPLACE INTO accounts (id) VALUES (100)
		B INSERT INTO loans (amount) VALUES (100)
		A SELECT SUM(amount) FROM loans`},
	{"insert after a snapshot", `
		A BEGIN
		A SELECT SUM(amount) FROM loans
		B INSERT INTO accounts (id) VALUES ($x)
		B DELETE FROM accounts WHERE id = $x
		B INSERT INTO accounts (id) VALUES ($y)
		A INSERT INTO accounts (id) VALUES ($z)
		A INSERT INTO accounts (id) VALUES ($x)`},
	{"neighbors in opposite orders", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id) VALUES ($x), (31), (33)
		B INSERT INTO accounts (id) VALUES ($y), (34), (32)
		A INSERT INTO accounts (id) VALUES (35), ($z)
		B INSERT INTO accounts (id) VALUES (36), (30)`},
	{"the same keys in opposite orders", `
		A BEGIN
		B BEGIN
		A INSERT IGNORE INTO accounts (id) VALUES ($x)
		B INSERT IGNORE INTO accounts (id) VALUES ($y), ($x)
		A INSERT IGNORE INTO accounts (id) VALUES ($z), ($y)`},
	{"a duplicate of an insert that commits", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id, email) VALUES ($x, 'c')
		B INSERT INTO accounts (id, email) VALUES ($y, 'c')
		A COMMIT
		A INSERT INTO accounts (id) VALUES ($y)`},
	{"a duplicate of an insert that rolls back", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id, note) VALUES ($x, 1)
		B INSERT INTO accounts (id, note) VALUES ($x, 2)
		A ROLLBACK
		A INSERT INTO accounts (id) VALUES ($y)`},
	{"upserts of one key", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id) VALUES ($x) ON CONFLICT (id) DO UPDATE SET note = 1
		B INSERT INTO accounts (id) VALUES ($x) ON CONFLICT (id) DO UPDATE SET note = 2
		A COMMIT
		A INSERT INTO accounts (id) VALUES ($y) ON CONFLICT (id) DO UPDATE SET note = 3`},
	{"get or create", `
		A BEGIN
		B BEGIN
		A SELECT note FROM accounts WHERE id = $x FOR UPDATE
		B INSERT IGNORE INTO accounts (id, note) VALUES ($x, 2)
		A INSERT IGNORE INTO accounts (id, note) VALUES ($x, 1)
		A SELECT note FROM accounts WHERE id = $x`},
	{"delete, and insert again", `
		A BEGIN
		B BEGIN
		A DELETE FROM accounts WHERE id = 10
		B DELETE FROM accounts WHERE id = 20
		A INSERT INTO accounts (id) VALUES (10), ($x)
		B INSERT INTO accounts (id) VALUES (20), ($y)`},
	{"children of a new parent", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id, branch) VALUES ($x, 1)
		B INSERT INTO loans (account, amount) VALUES ($x, 100)
		A INSERT INTO loans (account, amount) VALUES ($x, 200)
		A COMMIT
		A DELETE FROM accounts WHERE id = $x`},
	{"a savepoint undoes an insert", `
		A BEGIN
		A INSERT INTO loans (amount) VALUES (100)
		A SAVEPOINT attempt
		A INSERT INTO accounts (id) VALUES ($x)
		A ROLLBACK TO SAVEPOINT attempt
		B INSERT INTO accounts (id) VALUES ($y)
		B INSERT INTO accounts (id) VALUES ($x)`},
	{"a duplicate undoes a bulk insert", `
		A BEGIN
		A INSERT INTO accounts (id) VALUES ($x), (20)
		B INSERT INTO accounts (id) VALUES ($y)
		B INSERT INTO accounts (id) VALUES ($x)`},
	{"two tables of one lock", `
		A BEGIN
		B BEGIN
		A INSERT INTO accounts (id) VALUES ($x)
		B INSERT INTO profiles (id) VALUES ($y)
		A INSERT INTO profiles (id) VALUES ($x)
		B INSERT INTO profiles (id) VALUES ($z)
		A INSERT INTO accounts (id) VALUES ($y)
		B INSERT INTO accounts (id) VALUES ($z)`},
	{"beside a holder", `
		A BEGIN
		A SELECT SUM(amount) FROM loans
		A INSERT INTO accounts (id) VALUES ($y)
		H holds 10
		H holds $x
		A INSERT INTO accounts (id) VALUES ($z), (39), (59)
		A UPDATE accounts SET note = 1 WHERE id = 10
		A DELETE FROM cards WHERE id = 1
		H commits
		A INSERT INTO accounts (id) VALUES (41), (61)
		A UPDATE cards SET note = 1 WHERE id = 2`},
}

// usedKeys fills a script with accounts whose locks have been used before, except for $z.
var usedKeys = strings.NewReplacer("$x", "40", "$y", "50", "$z", "45")

var scriptSeed = flag.Uint64("script-seed", 0, "run only the generated script with the seed that a test has printed")

// generateScript returns a script that depends only on the seed. It has few keys, so that its statements meet.
func generateScript(seed uint64) string {
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	fill := func(statement string) string {
		for strings.Contains(statement, "$") {
			statement = strings.Replace(statement, "$table", pick("accounts", "accounts", "profiles"), 1)
			statement = strings.Replace(statement, "$key", pick("10", "20", "40", "45", "50", "60", "70"), 1)
			statement = strings.Replace(statement, "$email", pick("'a'", "'c'", "'d'", "NULL"), 1)
			statement = strings.Replace(statement, "$small", pick("1", "2"), 1)
			statement = strings.Replace(statement, "$lock", pick("", " FOR UPDATE", " FOR SHARE"), 1)
		}
		return statement
	}

	lines := []string{"A BEGIN", "B BEGIN"}
	for range 12 {
		session := pick("A", "B")
		for statement := range strings.SplitSeq(pick(ordinaryStatements...), "; ") {
			if !strings.HasPrefix(statement, "H ") {
				statement = session + " " + statement
			}
			lines = append(lines, fill(statement))
		}
	}
	return strings.Join(lines, "\n")
}

// ordinaryStatements are what generateScript chooses from.
var ordinaryStatements = []string{
	"INSERT INTO $table (id) VALUES ($key)",
	"INSERT INTO $table (id) VALUES ($key), ($key), ($key)",
	"INSERT INTO accounts (id, email, branch) VALUES ($key, $email, $small)",
	"INSERT INTO accounts (email) VALUES ($email)",
	"INSERT IGNORE INTO $table (id) VALUES ($key), ($key)",
	"INSERT INTO $table (id) VALUES ($key) ON CONFLICT (id) DO UPDATE SET note = $small",
	"REPLACE INTO $table (id, note) VALUES ($key, $small)",
	"SAVEPOINT attempt; INSERT INTO $table (id) VALUES ($key); ROLLBACK TO SAVEPOINT attempt",
	"UPDATE $table SET note = note + 1 WHERE id = $key",
	"UPDATE cards SET note = note + 1 WHERE id = $small",
	"DELETE FROM $table WHERE id = $key",
	"DELETE FROM cards WHERE id = $small",
	"SELECT note FROM $table WHERE id = $key$lock",
	"SELECT id, note FROM $table WHERE id >= $key ORDER BY id$lock",
	"SELECT opened FROM branches WHERE id = $small$lock",
	"UPDATE branches SET opened = opened + 1 WHERE id = $small",
	"INSERT INTO loans (branch, amount) VALUES ($small, 100)",
	"INSERT INTO loans (account, amount) VALUES ($key, 100)",
	"SELECT SUM(amount) FROM loans",
	"COMMIT",
	"COMMIT; BEGIN",
	"ROLLBACK; BEGIN",
	"H holds $key",
	"H holds $key; H commits",
}

// wantSame fails the test if a script tells the two databases apart.
func (pair twins) wantSame(t *testing.T, settings twinSettings, name, script string) {
	t.Helper()
	if transcript, same := pair.compare(t, settings, script); !same {
		t.Errorf("%s, %s: protection has changed the last step:\n%s", settings.name, name, transcript)
	}
}

func (pair twins) compareWritten(t *testing.T, settings twinSettings, keys *strings.Replacer) {
	for _, written := range ordinaryScripts {
		pair.wantSame(t, settings, written.name, keys.Replace(written.script))
	}
}

func (pair twins) compareGenerated(t *testing.T, settings twinSettings, seeds ...uint64) {
	if *scriptSeed != 0 {
		seeds = []uint64{*scriptSeed}
	}
	for _, seed := range seeds {
		pair.wantSame(t, settings, fmt.Sprint("-script-seed=", seed), generateScript(seed))
	}
}

func TestOrdinaryTransactions(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		t.Run(string(dialect), func(t *testing.T) {
			pair := newTwins(t, dialect, false)
			levels := everyIsolation(dialect)
			for i, settings := range levels {
				pair.compareGenerated(t, settings, uint64(i+1))
			}

			// The level before SERIALIZABLE is the one at which a snapshot that starts too early does the most harm.
			serializable := slices.IndexFunc(levels, func(s twinSettings) bool { return s.name == "SERIALIZABLE" })
			pair.compareWritten(t, levels[max(serializable-1, 0)], usedKeys)
		})
	}
}
