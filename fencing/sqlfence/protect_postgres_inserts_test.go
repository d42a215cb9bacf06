package sqlfence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

const keyedAccounts = "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT, note TEXT)"

var isolationLevels = []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable}

// newKeyedBank returns a bank in PostgreSQL whose table the statements create. Its inserts need no lock.
func newKeyedBank(t *testing.T, statements ...string) *bank {
	t.Helper()
	db := open(t, sqlfence.PostgreSQL)
	db.exec(t, statements...)
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.protect(balances())
	return b
}

// lastToken counts the holders of these tests. Each needs a token of its own, because the process remembers receipts.
var lastToken fencing.Token = 1000

// startOver removes all accounts and fences, and returns a new token.
func (b *bank) startOver() fencing.Token {
	b.Helper()
	b.exec(b, "TRUNCATE accounts", "DELETE FROM fencelock.fence")
	lastToken += 10
	return lastToken
}

// wantInsertKept checks that a holder who has found no row cannot overwrite the one that insert creates, and that the next holder can.
func (b *bank) wantInsertKept(token fencing.Token, insert func() error) {
	b.Helper()
	b.wantAdmitted(b.do(token, findAccount))
	b.wantAdmitted(insert())
	b.wantRetired(b.do(token, b.saveTen()))
	b.wantAccount("100")
	b.wantAdmitted(b.do(token+1, debit))
}

func TestInsertIsKeptInEveryOrder(t *testing.T) {
	shared := newKeyedBank(t, keyedAccounts)
	shared.exec(t, "GRANT INSERT ON accounts TO PUBLIC")
	stranger := shared.createRole(t, "inserter", "")

	// In each order, the holder reads before the insert commits. The result is that of the holder's upsert.
	orders := map[string]func(b *bank, token fencing.Token, insert, commit func()) error{
		"inside the transaction": func(b *bank, token fencing.Token, insert, commit func()) error {
			return b.fence.Do(asHolder(b, token), b, guard, func(tx *sql.Tx) error {
				require.NoError(b, execAll(findAccount)(tx))
				insert()
				commit()
				return execAll(b.saveTen())(tx)
			})
		},
		"between two transactions": func(b *bank, token fencing.Token, insert, commit func()) error {
			b.wantAdmitted(b.do(token, findAccount))
			insert()
			commit()
			return b.do(token, b.saveTen())
		},
		"around the first transaction": func(b *bank, token fencing.Token, insert, commit func()) error {
			insert()
			b.wantAdmitted(b.do(token, findAccount))
			commit()
			return b.do(token, b.saveTen())
		},
		"after a rollback": func(b *bank, token fencing.Token, insert, commit func()) error {
			tx := b.begin(b, sql.LevelDefault)
			require.NoError(b, errors.Join(b.fence.Advance(asHolder(b, token), tx, guard), execAll(findAccount)(tx), tx.Rollback()))
			insert()
			commit()
			return b.do(token, b.saveTen())
		},
		"while the upsert waits": func(b *bank, token fencing.Token, insert, commit func()) error {
			insert()
			done := make(chan error, 1)
			go func() { done <- b.do(token, findAccount, b.saveTen()) }()
			b.awaitWaiter(b)
			commit()
			return <-done
		},
	}

	for name, order := range orders {
		for _, isolation := range isolationLevels {
			for _, hasFence := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%s/fence=%t", name, isolation, hasFence), func(t *testing.T) {
					b := &bank{t, shared.database, newFence(t, sqlfence.Config{Dialect: shared.dialect, Isolation: isolation})}
					token := b.startOver()

					inserter := stranger.begin(t, isolation)
					require.NoError(t, execAll("SELECT 1")(inserter)) // its snapshot is older than every pass
					if hasFence {
						b.wantAdmitted(b.do(token - 1))
					}
					b.wantRetired(order(b, token,
						func() { require.NoError(t, execAll(openAccount)(inserter)) },
						func() { require.NoError(t, inserter.Commit()) }))
					b.wantAccount("100")
					b.wantAdmitted(b.do(token+1, debit))
				})
			}
		}
	}
}

func TestInsertIsKeptFromEveryWrite(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	writes := []string{b.saveTen(), "UPDATE accounts SET balance = 10", "DELETE FROM accounts"}
	if b.hasMerge() {
		writes = append(writes, mergeAccount)
	}

	for _, write := range writes {
		tx := b.begin(t, sql.LevelDefault)
		require.NoError(t, execAll(b.call("advance", fmt.Sprintf("'%s', %d", guard, b.startOver())))(tx))
		b.exec(t, openAccount)
		wantCode(t, write, execAll(write)(tx), "FL006")
		require.NoError(t, tx.Rollback())
	}
}

const mergeAccount = "MERGE INTO accounts USING (SELECT 42 AS id) AS one ON accounts.id = one.id " +
	"WHEN MATCHED THEN UPDATE SET balance = 10 WHEN NOT MATCHED THEN INSERT VALUES (42, 100)"

func (b *bank) hasMerge() bool {
	return b.database.value(b, "SELECT current_setting('server_version_num')::int >= 150000") == "true"
}

func TestEveryKindOfInsertIsKept(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts+" PARTITION BY RANGE (id)", "CREATE TABLE low PARTITION OF accounts FOR VALUES FROM (0) TO (10)")
	b.exec(t, "CREATE TABLE later (note TEXT, balance INT, id INT NOT NULL)", "ALTER TABLE accounts ATTACH PARTITION later DEFAULT")
	inserts := []string{
		openAccount,
		"INSERT INTO later (id, balance) VALUES (42, 100)",
		"INSERT INTO accounts SELECT generate_series(1, 100), 100",
		openAccount + "; UPDATE accounts SET note = 'new'",
	}
	if b.hasMerge() {
		inserts = append(inserts, mergeAccount)
	}

	for _, insert := range inserts {
		b.wantInsertKept(b.startOver(), func() error { return b.unfenced(insert) })
	}
	b.wantInsertKept(b.startOver(), func() error {
		psql := exec.CommandContext(t.Context(), servers.Psql(t), "-X", "-c", "COPY accounts (id, balance) FROM STDIN", b.dsn)
		psql.Stdin = strings.NewReader("42\t100\n")
		return psql.Run()
	})

	token := b.startOver()
	b.wantAdmitted(b.do(token, "INSERT INTO later (id, balance) VALUES (42, 100)"))
	b.wantAdmitted(b.do(token, debit))
}

func TestRowThatTheHolderRemovedIsMissing(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	for _, remove := range []string{"DELETE FROM accounts", "UPDATE accounts SET id = 43"} {
		token := b.startOver()
		b.exec(t, openAccount)
		both := fencing.NewContext(asHolder(t, token), fencing.Sequencer{Lock: otherGuard, Token: token})
		b.wantAdmitted(b.fence.DoAll(both, b, []string{guard, otherGuard}, execAll(remove)))

		b.exec(t, openAccount)
		b.wantRetired(b.do(token, b.saveTen()))
		b.wantAdmitted(b.fence.Do(both, b, otherGuard, execAll("UPDATE accounts SET balance = 1 WHERE id = 43")))
	}
}

// The second lock's row exists, which must not end the watch for the first one's.
func TestInsertIsKeptFromAHolderOfTwoLocks(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startOver()
	b.exec(t, "INSERT INTO accounts VALUES (43, 0)")

	both := fencing.NewContext(asHolder(t, token), fencing.Sequencer{Lock: otherGuard, Token: token})
	b.wantRetired(b.fence.DoAll(both, b, []string{guard, otherGuard}, func(tx *sql.Tx) error {
		b.exec(t, openAccount)
		return execAll(b.saveTen())(tx)
	}))
	b.wantAccount("100")
}

// One lock guards three tables. The first is not tracked, and the holder creates its own row in the last.
func TestInsertIsKeptInEachTableOfALock(t *testing.T) {
	b := newKeyedBank(t, "CREATE TABLE visits (id INT PRIMARY KEY)", keyedAccounts, "CREATE TABLE cards (id INT PRIMARY KEY)")
	b.protect(sqlfence.Protection{Table: "visits", Guard: "accounts/", Column: "id", FreeInserts: true})
	b.protect(sqlfence.Protection{Table: "cards", Guard: "accounts/", Column: "id"})

	token := b.startOver()
	b.wantAdmitted(b.do(token, findAccount, "INSERT INTO cards VALUES (42)"))
	b.exec(t, openAccount)
	b.wantRetired(b.do(token, b.saveTen()))
	b.wantAccount("100")
}

func TestHoldersOwnRowsRefuseNothing(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	const replace = "WITH gone AS (DELETE FROM accounts RETURNING id) INSERT INTO accounts SELECT id, 100 FROM gone"
	for _, transactions := range [][][]string{
		{{findAccount}, {openAccount, debit}},
		{{"SAVEPOINT a", openAccount, "RELEASE a", debit}},
		{{"SAVEPOINT a", openAccount, "ROLLBACK TO a"}, {b.saveTen()}},
		{{openAccount}, {replace}},
		{{openAccount, "DELETE FROM accounts"}, {openAccount}},
	} {
		token := b.startOver()
		for _, statements := range append(transactions, []string{debit}) {
			b.wantAdmitted(b.do(token, statements...))
		}
	}

	// The user's trigger comes first in the alphabet, and changes the new row before ours has seen it.
	b.exec(t, "CREATE FUNCTION greet() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE accounts SET note = ''hello''; RETURN NULL; END'",
		"CREATE TRIGGER a AFTER INSERT ON accounts FOR EACH ROW EXECUTE FUNCTION greet()")
	token := b.startOver()
	b.wantAdmitted(b.do(token, "SAVEPOINT a", openAccount))
	b.wantAdmitted(b.do(token, debit))
}

func TestRowCanBeCreatedAfterDrawingAToken(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	draw := func() fencing.Token {
		return require.Must(fencing.ParseToken(b.database.value(t, "CALL fencelock.next_token('"+guard+"')")))(t)
	}

	b.wantInsertKept(draw(), func() error { return b.unfenced(openAccount) })
	b.exec(t, "TRUNCATE accounts")
	token := draw()
	b.exec(t, openAccount)
	b.wantAdmitted(b.do(token, debit))
}

func TestOpenInsertHoldsUpNobody(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startOver()
	inserter := b.begin(t, sql.LevelDefault)
	require.NoError(t, execAll("INSERT INTO accounts SELECT generate_series(43, 1000), 0")(inserter))

	holder := b.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(b.fence.Advance(asBoundedHolder(t, token), holder, guard), holder.Rollback()))
	require.NoError(t, inserter.Commit())
	b.wantAdmitted(b.do(token, b.saveTen()))
}

// A migration for Flyway has only this call.
func TestOneCallProtectsInserts(t *testing.T) {
	const protect = "SELECT fencelock.protect('accounts', 'accounts/', 'id', '{balance}')"
	db := open(t, sqlfence.PostgreSQL)
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.exec(t, keyedAccounts, protect)
	b.wantInsertKept(b.startOver(), func() error { return b.unfenced(openAccount) })

	b.exec(t, "SELECT fencelock.track('accounts', free_inserts => true)", protect)
	token := b.startOver()
	b.wantAdmitted(errors.Join(b.do(token, findAccount), b.unfenced(openAccount), b.do(token, b.saveTen())))
}

// A job creates its own row, and then many rows in another table.
func TestMissingRowSlowsNoOtherTable(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE TABLE orders (id INT PRIMARY KEY)")
	b.protect(sqlfence.Protection{Table: "orders", Guard: "orders/", Column: "id"})
	b.wantAdmitted(b.fence.Do(asHolder(t, b.startOver()), b, guard, func(tx *sql.Tx) error {
		require.NoError(t, execAll("SET LOCAL track_functions = 'all'", openAccount, "INSERT INTO orders VALUES (1), (2)")(tx))
		var calls int
		require.NoError(t, tx.QueryRow("SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = 'track_row'").Scan(&calls))
		if calls != 1 {
			t.Errorf("got %d calls of the trigger, want 1", calls)
		}
		return nil
	}))
}

// An administrator upgrades a fence that belongs to the application's role.
func TestUpgradeKeepsTheOwner(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	app := db.createRole(t, "installer", "")
	db.exec(t, "GRANT CREATE ON DATABASE "+db.value(t, "SELECT current_database()")+" TO installer",
		"GRANT CREATE ON SCHEMA public TO installer")
	b := &bank{t, app, app.fence(t, sqlfence.Config{})}
	b.exec(t, keyedAccounts, "DROP TABLE fencelock.protected CASCADE", "DROP FUNCTION fencelock.track, fencelock.track_row")

	require.NoError(t, b.fence.Install(t.Context(), db))
	b.protect(balances())
	b.wantInsertKept(b.startOver(), func() error { return b.unfenced(openAccount) })
}

// The fence turns the end of a lock's name back into a key, and must find the row through the index.
func TestKeysOfOtherTypes(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE EXTENSION citext", "CREATE TYPE color AS ENUM ('red')",
		"CREATE DOMAIN positive AS INT CHECK (VALUE > 0)", "CREATE DOMAIN paint AS color")
	for i, key := range []struct{ kind, text string }{
		{"uuid", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"}, {"varchar(20)", "o'brien"}, {"char(2)", "ab"}, {"citext", "Ann"},
		{"timestamptz", "2031-02-03 04:05:00+00"}, {"color", "red"}, {"positive", "7"}, {"paint", "red"},
	} {
		table := fmt.Sprint("keyed", i)
		b.exec(t, "CREATE TABLE "+table+" (id "+key.kind+" PRIMARY KEY)")
		b.protect(sqlfence.Protection{Table: table, Guard: table + "/ü/", Column: "id"})
		pass := func(key string) string { return b.call("advance", "$$"+table+"/ü/"+key+"$$, 33") }

		b.wantAdmitted(b.unfenced(pass(key.text), pass("-1"), pass("no key of most types")))
		b.exec(t, "INSERT INTO "+table+" VALUES ($$"+key.text+"$$)")
		wantCode(t, key.kind, b.unfenced(pass(key.text)), "FL006")
	}
}

// A cast to "character" without a length would keep only the first letter, and find the other row.
func TestKeyOfFixedLengthIsComparedWhole(t *testing.T) {
	b := newKeyedBank(t, "CREATE TABLE accounts (id CHAR(2) PRIMARY KEY, balance INT)", "INSERT INTO accounts VALUES ('43', 0)")
	pass := b.call("advance", "'"+guard+"', 33")

	b.wantAdmitted(b.unfenced(pass))
	b.exec(t, openAccount)
	wantCode(t, "the second pass", b.unfenced(pass), "FL006")
}

// Row-level security does not bind a superuser, but the fence still does not look into another role's table.
func TestSuperusersFenceAndAnotherRolesSecuredTable(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	b.createRole(t, "landlord", "")
	b.exec(t, "ALTER TABLE accounts ENABLE ROW LEVEL SECURITY, OWNER TO landlord", "CREATE POLICY everybody ON accounts USING (true)")
	holder := &bank{t, b.createRole(t, "lodger", ""), b.fence}
	b.exec(t, "GRANT ALL ON accounts TO lodger")
	require.NoError(t, b.fence.Install(t.Context(), b, sqlfence.Grant{Role: "lodger"}))

	holder.wantInsertKept(b.startOver(), func() error { return b.unfenced(openAccount) })
}

// A policy often depends on a setting that the holder makes after it has passed the fence.
func TestRowsThatTheHolderCannotSeeAtTheFence(t *testing.T) {
	const secured = "ALTER TABLE accounts ENABLE ROW LEVEL SECURITY"
	owner := open(t, sqlfence.PostgreSQL)
	installer, app := owner.createRole(t, "installer", ""), owner.createRole(t, "tenant", "")
	owner.exec(t, "GRANT CREATE ON DATABASE "+owner.value(t, "SELECT current_database()")+" TO installer",
		"GRANT CREATE ON SCHEMA public TO installer")
	f := newFence(t, sqlfence.Config{Dialect: owner.dialect})
	require.NoError(t, f.Install(t.Context(), installer, sqlfence.Grant{Role: "tenant"}))
	b, holder := &bank{t, owner, f}, &bank{t, app, f}

	for _, change := range []string{secured, secured + ", FORCE ROW LEVEL SECURITY", secured + ", OWNER TO postgres"} {
		installer.exec(t, keyedAccounts, "GRANT ALL ON accounts TO tenant",
			"CREATE POLICY own ON accounts USING (current_setting('app.tenant') = 'ann')")
		b.protect(balances())
		b.exec(t, change)
		do := func(token fencing.Token, statement string) error {
			return holder.do(token, "SET LOCAL app.tenant = 'ann'", statement)
		}

		token := b.startOver()
		b.wantAdmitted(do(token, findAccount))
		b.exec(t, openAccount, "INSERT INTO accounts VALUES (43, 0)")
		b.wantRetired(do(token, b.saveTen()))
		b.wantAdmitted(do(token+1, debit))
		b.wantAdmitted(do(token+1, debit))
		b.wantAccount("80")
		if got := owner.value(t, "SELECT count(*) FROM fencelock.fence"); got != "1" {
			t.Errorf("after %s, the table of fences has %s rows, want 1", change, got)
		}
		if got := owner.value(t, "SELECT fencelock.is_missing_for_owner(gen_random_uuid(), 'accounts', '42') IS NULL"); got != "true" {
			t.Error("the owner's rights were lent without the secret")
		}
		b.exec(t, "DROP TABLE accounts")
	}
}

func TestTableThatWasUnprotectedByHandStopsNobody(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startOver()
	b.wantAdmitted(b.do(token, findAccount))
	for _, event := range []string{"insert", "update", "delete"} {
		b.exec(t, "DROP TRIGGER fencelock_"+event+" ON accounts")
	}
	b.exec(t, openAccount)
	b.wantAdmitted(b.do(token, debit))

	require.NoError(t, b.fence.Install(t.Context(), b)) // which forgets the table
	b.exec(t, "DROP TABLE accounts", keyedAccounts)
	b.wantAdmitted(b.do(token))
}

func TestTableThatWasRenamedAwayAndReplaced(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startOver()
	b.exec(t, "ALTER TABLE accounts RENAME TO former", "CREATE VIEW accounts AS TABLE former")
	b.wantAdmitted(b.do(token))

	b.exec(t, "DROP VIEW accounts", "CREATE TABLE accounts (LIKE former INCLUDING ALL)")
	require.NoError(t, b.fence.Install(t.Context(), b))
	wantCode(t, "a copy", b.do(token), "FL007")

	b.protect(balances())
	b.wantInsertKept(token+1, func() error { return b.unfenced(openAccount) })
	b.exec(t, "DROP TABLE former", "CREATE TABLE former ()")
	wantCode(t, "a copy of the renamed table", b.do(token+2), "FL007")
}

func TestRestoredDumpIsProtected(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE TABLE dropped (id INT PRIMARY KEY)")
	b.protect(sqlfence.Protection{Table: "dropped", Guard: "accounts/", Column: "id"})
	token := b.startOver()
	b.wantAdmitted(b.do(token, findAccount))
	b.exec(t, "DROP TABLE dropped")

	restored := &bank{t, connect(t, b.dialect, servers.Postgres(t)), b.fence}
	dump := require.Must(exec.CommandContext(t.Context(), filepath.Join(filepath.Dir(servers.Psql(t)), "pg_dump"), b.dsn).Output())(t)
	psql := exec.CommandContext(t.Context(), servers.Psql(t), "-X", "-q", "-v", "ON_ERROR_STOP=1", restored.dsn)
	psql.Stdin = strings.NewReader(string(dump))
	if out, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("restore: %v: %s", err, out)
	}

	restored.wantInsertKept(token+1, func() error { return restored.unfenced(openAccount) })
	restored.exec(t, "DROP TABLE accounts", keyedAccounts)
	wantCode(t, "after a rebuild", restored.do(token+2), "FL007")
}

// The holder writes through a view, and neither it nor the fence's owner may look into the table.
func TestHolderThatCannotReadTheKey(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE VIEW ledger AS TABLE accounts", "GRANT ALL ON ledger TO PUBLIC")
	b.createRole(t, "keeper", "")
	holder := &bank{t, b.createRole(t, "viewer", ""), b.fence}
	require.NoError(t, b.fence.Install(t.Context(), b, sqlfence.Grant{Role: "viewer"}))
	b.exec(t, "ALTER TABLE accounts OWNER TO keeper")
	save := strings.Replace(b.saveTen(), "accounts", "ledger", 1)

	token := b.startOver()
	b.wantAdmitted(holder.do(token, "TABLE ledger"))
	b.exec(t, openAccount)
	for _, write := range []string{save, "DELETE FROM ledger"} {
		wantCode(t, write, holder.do(token, write), "FL007")
	}
	b.wantAccount("100")
	b.wantAdmitted(holder.do(token, "INSERT INTO ledger VALUES (43, 0)"))

	// That is the cure. A second lock whose name is no key changes nothing.
	b.exec(t, "GRANT SELECT (id) ON accounts TO viewer")
	b.wantAdmitted(holder.do(token+1, b.call("advance", "'accounts/all', 33"), save))
}

// The fence learns from a setting that it has to watch a table.
func TestInsertIsKeptAfterResetAll(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startOver()
	tx := b.begin(t, sql.LevelDefault)
	require.NoError(t, execAll(b.call("advance", fmt.Sprintf("'%s', %d", guard, token)), "RESET ALL")(tx))
	b.exec(t, openAccount)
	wantCode(t, "the upsert", execAll(b.saveTen())(tx), "FL003")
	require.NoError(t, tx.Rollback())

	b.wantAdmitted(b.do(token+1, "RESET ALL", debit))

	// A bypass marks the fence as a pass does, but makes no such setting.
	b.wantAdmitted(b.do(b.startOver()))
	b.wantAdmitted(b.unfenced("SELECT fencelock.bypass()", openAccount, debit))
}

// A program protects each of its tables whenever it starts.
func TestProtectLeavesOtherEntriesAlone(t *testing.T) {
	const scans = "SELECT pg_stat_get_xact_numscans('fencelock.protected'::regclass) + " +
		"pg_stat_get_xact_numscans('fencelock.protected_pkey'::regclass)"
	const others = 30
	b := newKeyedBank(t, keyedAccounts)
	for i := range others {
		b.exec(t, fmt.Sprintf("CREATE TABLE t%[1]d (id INT); SELECT fencelock.protect('t%[1]d', 'other', '', NULL)", i))
	}

	tx := b.begin(t, sql.LevelDefault)
	var before, after int
	require.NoError(t, errors.Join(execAll("SET LOCAL track_counts = on")(tx), tx.QueryRow(scans).Scan(&before),
		execAll("SELECT fencelock.track('accounts', false)")(tx), tx.QueryRow(scans).Scan(&after), tx.Rollback()))
	if got := after - before; got == 0 || got >= others {
		t.Errorf("recording one table beside %d others took %d lookups", others, got)
	}
}

// The migration protects the copy at once, between two transactions of a holder.
func TestInsertIntoACopyIsKept(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	b.wantInsertKept(b.startOver(), func() error {
		b.exec(t, "CREATE TABLE next (LIKE accounts INCLUDING ALL)", "DROP TABLE accounts", "ALTER TABLE next RENAME TO accounts")
		b.protect(balances())
		return errors.Join(b.fence.Install(t.Context(), b), b.unfenced(openAccount))
	})
}
