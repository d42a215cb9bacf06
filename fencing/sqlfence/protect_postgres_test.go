package sqlfence_test

import (
	"database/sql"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// published returns the documented statement with which a psql user passes the fence, for token 33.
func (b *bank) published() string {
	return b.call("advance", "'"+guard+"', 33")
}

// Rolling back a savepoint undoes an Advance in it.
func TestProtectSeesASavepointOfTheAdvance(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	advance := b.published()
	b.wantAdmitted(b.do(32))
	b.wantRefused("rolled back", b.unfenced("SAVEPOINT a", advance, "ROLLBACK TO SAVEPOINT a", debit))
	b.wantAdmitted(b.unfenced("SAVEPOINT a", advance, "RELEASE SAVEPOINT a", debit))
	b.wantAdmitted(b.unfenced("SAVEPOINT a", advance, debit, "ROLLBACK TO SAVEPOINT a", advance, debit))
}

// A bulk load leaves the triggers switched off. The program's next start protects the table again.
func TestProtectEnablesDisabledTriggers(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	for _, change := range []string{"DISABLE TRIGGER USER", "ENABLE REPLICA TRIGGER fencelock_update"} {
		b.exec(t, "ALTER TABLE accounts "+change)
		b.wantAdmitted(b.unfenced("UPDATE accounts SET balance = 100"))
		b.protect(accounts())
		b.wantRefused("protected again after "+change, b.unfenced(debit))
	}
}

// A user who is unaware of fences runs the real psql.
func TestProtectRefusesPsql(t *testing.T) {
	psql := servers.Psql(t)
	b := newBank(t, sqlfence.PostgreSQL)
	by := func(sql string) error {
		out, err := exec.CommandContext(t.Context(), psql, "-X", "-v", "ON_ERROR_STOP=1", "-c", sql, b.dsn).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}

	b.wantRefused("psql", by(debit))
	b.wantRefused("psql, and not sorry", by("SET search_path = pg_temp; SET session_replication_role = origin; "+
		strings.ReplaceAll(debit, "accounts", "public.accounts")))

	// With the lock and its token, it takes two statements.
	b.wantAdmitted(by(b.published() + "; " + debit))
	if got, want := b.sum(), "190 of 2"; got != want {
		t.Errorf("the accounts hold %s, want %s", got, want)
	}
}

// The row is checked as modified by the user's own triggers.
func TestProtectSeesWhatOtherTriggersDo(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE FUNCTION move() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := 44; RETURN NEW; END'",
		"CREATE TRIGGER zz BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION move()")
	b.wantRefused("an update that a trigger moves to another guard", b.do(33, debit))
}

// A restored dump contains future transaction IDs. A transaction that gets such an ID
// has not passed the fence.
func TestProtectAfterARestore(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.wantAdmitted(b.do(33))

	var tx *sql.Tx
	for same := false; !same; { // the server's autovacuum may take the ID
		b.exec(t, "UPDATE fencelock.fence SET xact = (pg_current_xact_id()::text::bigint + 1)::text::xid8")
		var err error
		if tx, err = b.BeginTx(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		if err := tx.QueryRow("SELECT xact = pg_current_xact_id() FROM fencelock.fence").Scan(&same); err != nil {
			t.Fatal(err)
		}
	}

	err := execAll(debit)(tx)
	_ = tx.Rollback()
	b.wantRefused("the transaction with an old number", err)
}

// Changes through a foreign key, to a parent or to a child, run triggers.
func TestProtectSeesForeignKeys(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE TABLE owners (id INT PRIMARY KEY)", "INSERT INTO owners VALUES (42), (43)",
		"ALTER TABLE accounts ADD FOREIGN KEY (id) REFERENCES owners ON DELETE CASCADE")
	b.wantRefused("a cascade", b.unfenced("DELETE FROM owners WHERE id = 42"))
	b.wantRefused("a cascade to another guard", b.do(33, "DELETE FROM owners WHERE id = 43"))
	b.wantAdmitted(b.do(33, "DELETE FROM owners WHERE id = 42"))
}

// The trigger runs as the fence's owner, and anybody who owns a type can define its casts.
func TestProtectRunsNoCodeOfTheTablesOwner(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE TYPE color AS ENUM ('red', 'blue')", "CREATE TABLE paints (color color)", "INSERT INTO paints VALUES ('red')")
	for _, target := range []string{"text", "json"} {
		b.exec(t, "CREATE FUNCTION as_"+target+"(color) RETURNS "+target+" LANGUAGE plpgsql AS $$ BEGIN RAISE 'a cast has run'; END $$",
			"CREATE CAST (color AS "+target+") WITH FUNCTION as_"+target+" AS IMPLICIT")
	}
	b.protect(sqlfence.Protection{Table: "paints", Guard: "paints/", Column: "color", Only: []string{"color"}})
	wantRefusal(t, b.unfenced("UPDATE paints SET color = 'blue'"), "needs the lock paints/red")
}

// If a lock's name depended on session settings, two sessions could write one row under different locks.
func TestLockNamesDoNotDependOnTheSession(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE TABLE slots (start TIMESTAMPTZ)")
	b.protect(sqlfence.Protection{Table: "slots", Guard: "slots/", Column: "start"})
	err := b.unfenced("SET LOCAL DateStyle = 'German'", "SET LOCAL TimeZone = 'Asia/Tokyo'",
		"INSERT INTO slots VALUES ('2031-02-03 04:05Z')")
	wantRefusal(t, err, "needs the lock slots/2031-02-03 04:05:00+00")
}

func TestProtectPartitions(t *testing.T) {
	b := &bank{T: t, database: open(t, sqlfence.PostgreSQL)}
	b.fence = b.database.fence(t, sqlfence.Config{})
	b.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT) PARTITION BY RANGE (id)",
		"CREATE TABLE low PARTITION OF accounts FOR VALUES FROM (0) TO (43)",
		"CREATE TABLE high PARTITION OF accounts FOR VALUES FROM (43) TO (100)",
		"INSERT INTO accounts VALUES (42, 100), (43, 100)")
	b.wantAdmitted(b.fence.Protect(t.Context(), b, accounts()))

	b.wantRefused("the whole", b.unfenced(debit))
	b.wantRefused("a part", b.unfenced(strings.ReplaceAll(debit, "accounts", "low")))
	b.wantRefused("to another part", b.unfenced("UPDATE accounts SET id = 44 WHERE id = 42"))
	b.wantAdmitted(b.unfenced("INSERT INTO accounts VALUES (44, 1)", "INSERT INTO low VALUES (41, 1)"))

	b.exec(t, "CREATE TABLE later (balance INT, id INT NOT NULL)", "INSERT INTO later VALUES (1, 100)",
		"ALTER TABLE accounts ATTACH PARTITION later DEFAULT")
	b.protect(balances())
	wantRefusal(t, b.unfenced("UPDATE later SET balance = 2"), "needs the lock accounts/100")
	b.wantAdmitted(b.unfenced("UPDATE accounts SET balance = balance"))
	b.wantAdmitted(b.do(33, debit))

	b.wantAdmitted(b.fence.Unprotect(t.Context(), b, "accounts"))
	b.wantAdmitted(b.unfenced(debit))
}

func TestFreeWritesCallNoFunctionForEachRow(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "ALTER TABLE accounts ADD PRIMARY KEY (id)")
	b.protect(sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id", FreeDeletes: true})

	tx := b.begin(t, sql.LevelDefault)
	b.wantAdmitted(execAll("SET LOCAL track_functions = 'all'",
		"INSERT INTO accounts SELECT generate_series(100, 199)", "DELETE FROM accounts")(tx))
	var calls int
	b.wantAdmitted(tx.QueryRow("SELECT sum(calls) FROM pg_stat_xact_user_functions").Scan(&calls))
	if calls != 2 {
		t.Errorf("got %d calls, want one for each of the insert's two triggers", calls)
	}
}

func TestUpdateOfFreeColumnsCallsNoFunctionForEachRow(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "INSERT INTO accounts SELECT generate_series(1, 100), 100")
	b.exec(t, "ALTER TABLE accounts ADD visits INT, ALTER balance TYPE BIGINT")

	tx := b.begin(t, sql.LevelDefault)
	b.wantAdmitted(execAll("SET LOCAL track_functions = 'all'", "UPDATE accounts SET note = 'a', visits = 1, balance = balance")(tx))
	var calls int
	b.wantAdmitted(tx.QueryRow("SELECT sum(calls) FROM pg_stat_xact_user_functions").Scan(&calls))
	if calls > 4 {
		t.Errorf("got %d calls, want only the four in the triggers' conditions", calls)
	}
	wantRefusal(t, execAll("UPDATE accounts SET note = 'b', balance = NULL")(tx), "needs the lock")
}

// Not even a prepared statement remembers the old key.
func TestInsertsFollowAChangeOfThePrimaryKey(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.SetMaxOpenConns(1)
	b.exec(t, "ALTER TABLE accounts ADD PRIMARY KEY (id)", "SET plan_cache_mode = force_generic_plan",
		"PREPARE sign_up AS INSERT INTO accounts VALUES ($1, 0)")
	b.wantAdmitted(b.unfenced("EXECUTE sign_up(44)"))

	b.exec(t, "ALTER TABLE accounts DROP CONSTRAINT accounts_pkey, ADD PRIMARY KEY (id, balance)")
	wantRefusal(t, b.unfenced("EXECUTE sign_up(45)"), "needs the lock accounts/45")
}
