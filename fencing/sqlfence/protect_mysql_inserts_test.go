package sqlfence_test

// These tests cover how inserts without a lock meet holders in MariaDB and MySQL, where InnoDB's snapshots and gap locks matter.

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

var innoDBLevels = []sql.IsolationLevel{sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable}

// newMySQLBank returns accounts 42 and 43 in a table that is protected as in the guide. No wait at its fence times out.
func newMySQLBank(t *testing.T) *bank {
	t.Helper()
	db := open(t, sqlfence.MySQL)
	b := &bank{t, db, db.patientFence(t, sqlfence.Config{})}
	db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY AUTO_INCREMENT, balance INT, note INT)",
		"INSERT INTO accounts (id, balance) VALUES (42, 100), (43, 100)")
	b.protect(balances())
	return b
}

// accountHolder is the holder of one account's lock. It makes the calls of schema/README.md itself, so it does not pass
// again after a rollback.
type accountHolder struct {
	*bank
	id       int
	token    int
	level    sql.IsolationLevel
	receipts string
}

func (h *accountHolder) lock() string { return fmt.Sprintf("'accounts/%d', %d", h.id, h.token) }

func (h *accountHolder) enter(tx *sql.Tx) error {
	var receipt string
	err := tx.QueryRow("CALL fencelock_pass(" + h.lock() + ", '" + h.receipts + "', TRUE)").Scan(&receipt)
	h.receipts += " " + receipt
	return err
}

// open begins a transaction, enters the fence, and runs statements.
func (h *accountHolder) open(statements ...string) (*sql.Tx, error) {
	tx := h.begin(h, h.level)
	err := h.enter(tx)
	if err == nil {
		err = execAll(statements...)(tx)
	}
	if err != nil {
		_ = tx.Rollback()
	}
	return tx, err
}

func (h *accountHolder) commit(tx *sql.Tx) error {
	return errors.Join(execAll("CALL fencelock_leave("+h.lock()+")")(tx), tx.Commit())
}

func (h *accountHolder) run(statements ...string) error {
	tx, err := h.open(statements...)
	if err != nil {
		return err
	}
	return h.commit(tx)
}

func (h *accountHolder) read() string { return fmt.Sprint("SELECT * FROM accounts WHERE id = ", h.id) }

func (h *accountHolder) upsert() string {
	return insertAccount(h.id, 10) + " ON DUPLICATE KEY UPDATE balance = 10"
}

func (h *accountHolder) wantBalance(want string) {
	h.Helper()
	if got := h.database.value(h, fmt.Sprint("SELECT balance FROM accounts WHERE id = ", h.id)); got != want {
		h.Errorf("%v: account %d holds %q, want %q", h.level, h.id, got, want)
	}
}

func insertAccount(id, balance int) string {
	return fmt.Sprintf("INSERT INTO accounts (id, balance) VALUES (%d, %d)", id, balance)
}

// eachAccountHolder runs a test at every isolation level, for a lock that is new and for one that has been used before.
func eachAccountHolder(t *testing.T, test func(h *accountHolder)) {
	b := newMySQLBank(t)
	id := 100
	for _, level := range innoDBLevels {
		for _, used := range []bool{false, true} {
			id += 100
			t.Run(fmt.Sprintf("%v, used %t", level, used), func(t *testing.T) {
				b := &bank{t, b.database, b.fence}
				if used {
					require.NoError(t, (&accountHolder{bank: b, id: id, token: 32}).run())
				}
				test(&accountHolder{bank: b, id: id, token: 33, level: level})
			})
		}
	}
}

func TestMySQLInsertAfterARead(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*accountHolder, *sql.Tx) error{
		"committed":   (*accountHolder).commit,
		"rolled back": func(_ *accountHolder, tx *sql.Tx) error { return tx.Rollback() },
	} {
		t.Run(name, func(t *testing.T) {
			eachAccountHolder(t, func(h *accountHolder) {
				for range 2 { // without an insert, the holder can come again
					tx, err := h.open(h.read())
					require.NoError(h, errors.Join(err, end(h, tx)))
				}
				h.exec(h, insertAccount(h.id, 100))
				wantCode(h, "the upsert", h.run(h.upsert()), "FL006")
				h.wantBalance("100")

				next := &accountHolder{bank: h.bank, id: h.id, token: 34, level: h.level}
				h.wantAdmitted(errors.Join(next.run(next.read()), next.run(next.upsert())))
			})
		})
	}
}

func TestMySQLInsertWaitsForTheHoldersTransaction(t *testing.T) {
	eachAccountHolder(t, func(h *accountHolder) {
		tx, err := h.open(h.read())
		require.NoError(h, err)
		inserted := make(chan error, 1)
		go func() { inserted <- h.unfenced(insertAccount(h.id, 100)) }()
		h.awaitWaiter(h)

		if err = execAll(h.upsert())(tx); err == nil {
			err = h.commit(tx)
		}
		_ = tx.Rollback()
		if insertErr := <-inserted; (insertErr == nil) == (err == nil) {
			h.Fatalf("got %v and %v, want one of the writes to fail", insertErr, err)
		}
		if err != nil {
			wantCode(h, "the next transaction", h.run(h.upsert()), "FL006")
			h.wantBalance("100")
		}
	})
}

func TestMySQLHolderWaitsForAnUncommittedInsert(t *testing.T) {
	eachAccountHolder(t, func(h *accountHolder) {
		inserter := h.begin(h, h.level)
		require.NoError(h, execAll(insertAccount(h.id, 100))(inserter))
		done := make(chan error, 1)
		go func() {
			done <- h.run(fmt.Sprint("SELECT balance INTO @read FROM accounts WHERE id = ", h.id),
				insertAccount(h.id, 10)+" ON DUPLICATE KEY UPDATE balance = @read + 10")
		}()
		h.awaitWaiter(h)
		require.NoError(h, errors.Join(inserter.Commit(), <-done))
		h.wantBalance("110")
	})
}

// A transaction that passes two fences has its snapshot before the second one.
func TestMySQLInsertThatTheSnapshotHides(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	hide := func(h *accountHolder) (*sql.Tx, error) {
		tx, err := (&accountHolder{bank: b, id: 42, token: 33, level: sql.LevelRepeatableRead}).open()
		require.NoError(t, err)
		b.exec(t, insertAccount(h.id, 100))
		return tx, h.enter(tx)
	}

	for i, write := range []string{"INSERT INTO accounts (id, balance) VALUES (%d, 10) ON DUPLICATE KEY UPDATE balance = 10",
		"REPLACE INTO accounts (id, balance) VALUES (%d, 10)", "DELETE FROM accounts WHERE id = %d"} {
		h := &accountHolder{bank: b, id: 60 + i, token: 33}
		tx, err := hide(h)
		require.NoError(t, errors.Join(err, execAll(fmt.Sprintf(write, h.id))(tx)))
		wantCode(t, write, execAll("CALL fencelock_leave("+h.lock()+")")(tx), "FL006")
		require.NoError(t, tx.Commit())
		h.wantBalance("100")
	}

	later := &accountHolder{bank: b, id: 52, token: 33}
	tx, err := hide(later)
	require.NoError(t, errors.Join(err, later.commit(tx)))
	wantCode(t, "an upsert in the next transaction", later.run(later.upsert()), "FL006")

	used := &accountHolder{bank: b, id: 53, token: 33}
	require.NoError(t, (&accountHolder{bank: b, id: 53, token: 32}).run())
	_, err = hide(used)
	wantCode(t, "a lock that has been used", err, "40001")
}

// Each holder lacks a row in one table at least, so every pass and every leave counts the missing rows.
func TestMySQLHolderKnowsItsOwnRows(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.exec(t, "CREATE TABLE profiles (id INT PRIMARY KEY)", "CREATE TABLE bookings (id INT)", "INSERT INTO bookings VALUES (42)")
	for _, table := range []string{"profiles", "bookings"} {
		b.protect(sqlfence.Protection{Table: table, Guard: "accounts/", Column: "id"})
	}

	from, to := &accountHolder{bank: b, id: 42, token: 33}, &accountHolder{bank: b, id: 44, token: 33}
	for _, write := range []string{"DELETE FROM bookings", "INSERT INTO bookings VALUES (42)", debit,
		"UPDATE accounts SET id = 44 WHERE id = 42", from.upsert(), "REPLACE INTO accounts (id) VALUES (42)",
		"DELETE FROM accounts WHERE id <> 43", "INSERT INTO profiles VALUES (44)"} {
		tx, err := from.open()
		require.NoError(t, errors.Join(err, to.enter(tx), execAll(write)(tx)))
		require.NoError(t, errors.Join(from.enter(tx), to.enter(tx))) // as a nested call does
		require.NoError(t, errors.Join(execAll("CALL fencelock_leave("+to.lock()+")")(tx), from.commit(tx)))
	}
}

func TestMySQLInsertsThatHarmNobody(t *testing.T) {
	t.Parallel()
	eachAccountHolder(t, func(h *accountHolder) {
		h.wantAdmitted(errors.Join(h.run(h.read()), h.run(h.upsert()), h.run(h.upsert())))

		tx, err := h.open(h.read())
		require.NoError(h, err)
		if h.level != sql.LevelSerializable { // there, the holder's read has locked the row
			h.exec(h, strings.Replace(insertAccount(h.id, 1), "INSERT", "INSERT IGNORE", 1),
				insertAccount(h.id, 1)+" ON DUPLICATE KEY UPDATE note = 1")
		}
		h.wantAdmitted(errors.Join(h.commit(tx), h.run(h.upsert())))

		own := &accountHolder{bank: h.bank, id: h.id + 1, token: 33, level: h.level}
		h.exec(h, insertAccount(own.id, 0))
		h.wantAdmitted(errors.Join(own.run(own.read()), own.run(own.upsert())))
	})
}

// All transactions are open at once, so a gap lock would make one of them time out.
func TestMySQLInsertsOfOtherRowsBlockNobody(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	for i, level := range innoDBLevels {
		id := 100 * (i + 1)
		holders := []*accountHolder{{bank: b, id: id + 1, token: 33}, {bank: b, id: id + 3, token: 33}}
		inserters := []*sql.Tx{b.begin(t, level), b.begin(t, level)}
		require.NoError(t, execAll(insertAccount(id, 1), insertAccount(id+4, 1))(inserters[0]))

		var open []*sql.Tx
		for _, h := range holders {
			tx, err := h.open(h.read())
			require.NoError(t, err)
			open = append(open, tx)
		}
		require.NoError(t, execAll(insertAccount(id+2, 1), "INSERT INTO accounts (balance) VALUES (1), (2)")(inserters[1]))
		for i, h := range holders {
			require.NoError(t, errors.Join(execAll(h.upsert())(open[i]), h.commit(open[i]), h.run(h.upsert())))
		}
		require.NoError(t, errors.Join(inserters[0].Commit(), inserters[1].Commit()))
	}

	if got, want := b.database.value(t, "SELECT COUNT(*) FROM fencelock_fence"), fmt.Sprint(2*len(innoDBLevels)); got != want {
		t.Errorf("got %s fences, want the %s of the holders", got, want)
	}
}

// The first pass looks for the lock's row, whatever the lock's name is.
func TestMySQLLocksThatNameNoRow(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	kinds := []string{"BIGINT", "DATE", "VARCHAR(9) CHARACTER SET latin1", "BINARY(4)", "ENUM('a')", byServer("UUID", "DECIMAL")}
	for i, kind := range kinds {
		table := fmt.Sprint("t", i)
		b.exec(t, "CREATE TABLE "+table+" (id "+kind+" PRIMARY KEY)")
		b.protect(sqlfence.Protection{Table: table, Guard: "things/", Column: "id"})
	}
	for _, lock := range []string{"things/nightly", "things/7/a", "things/вещи", "things/😀", "things/a'b\\", "things/1e999"} {
		ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: lock, Token: 33})
		b.wantAdmitted(b.fence.Do(ctx, b, lock, execAll()))
		b.exec(t, "INSERT IGNORE INTO t0 VALUES (0), (7)")
		b.wantAdmitted(b.fence.Do(ctx, b, lock, execAll()))
		b.exec(t, "TRUNCATE t0")
	}
	b.wantAdmitted(b.unfenced("INSERT INTO t3 VALUES (x'ff00fe80')")) // a row that names no lock
}

func TestMySQLFreeInserts(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	free := balances()
	free.FreeInserts = true
	b.protect(free)

	h := &accountHolder{bank: b, id: 44, token: 33}
	tx, err := h.open(h.read())
	require.NoError(t, err)
	b.exec(t, insertAccount(44, 100))
	b.wantAdmitted(errors.Join(h.commit(tx), h.run(h.upsert())))
	h.wantBalance("10")
}

// InnoDB takes a transaction's snapshot at its first plain read, and a write is none.
func TestMySQLWriteWithoutTheLockStartsNoSnapshot(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.exec(t, "CREATE TABLE loans (amount INT)")
	b.wantAdmitted((&accountHolder{bank: b, id: 50, token: 33}).run())

	for _, freeInserts := range []bool{false, true} {
		p := balances()
		p.FreeInserts, p.FreeDeletes = freeInserts, true
		b.protect(p)
		for _, write := range []string{insertAccount(50, 1), insertAccount(51, 1), "INSERT IGNORE INTO accounts (id) VALUES (42)",
			insertAccount(42, 1) + " ON DUPLICATE KEY UPDATE note = 1", "REPLACE INTO accounts (id) VALUES (42)",
			"UPDATE accounts SET note = 2", "DELETE FROM accounts"} {
			tx := b.begin(t, sql.LevelRepeatableRead)
			require.NoError(t, execAll(write)(tx))
			b.exec(t, "INSERT INTO loans VALUES (100)")

			var got string
			require.NoError(t, errors.Join(tx.QueryRow("SELECT COALESCE(SUM(amount), 0) FROM loans").Scan(&got), tx.Rollback()))
			if want := b.database.value(t, "SELECT SUM(amount) FROM loans"); got != want {
				t.Errorf("after %s, with free inserts %t: got loans of %s, want %s", write, freeInserts, got, want)
			}
		}
	}
}

// announce makes the holder's empty first pass, and commits it.
func (h *accountHolder) announce() {
	h.Helper()
	var receipt string
	tx := h.begin(h, h.level)
	require.NoError(h, tx.QueryRow("CALL fencelock_announce("+h.lock()+")").Scan(&receipt))
	require.NoError(h, tx.Commit())
	h.receipts += " committed-" + receipt
}

func TestMySQLInsertAfterAnAnnouncement(t *testing.T) {
	t.Parallel()
	eachAccountHolder(t, func(h *accountHolder) {
		h.announce()
		h.exec(h, insertAccount(h.id, 100))
		h.announce()
		h.wantAdmitted(errors.Join(h.run(h.read()), h.run(h.upsert())))
		wantCode(h, "an older holder", (&accountHolder{bank: h.bank, id: h.id, token: 32}).run(), "FL001")

		// Once the holder has read, even in a transaction that it has rolled back, announcing again does not help.
		for i, commits := range []bool{false, true} {
			reader := &accountHolder{bank: h.bank, id: h.id + 1 + i, token: 33, level: h.level}
			reader.announce()
			tx, err := reader.open(reader.read())
			require.NoError(h, err)
			if commits {
				require.NoError(h, reader.commit(tx))
				reader.receipts = "" // as in another process
			}
			_ = tx.Rollback()
			reader.announce()

			h.exec(h, insertAccount(reader.id, 100))
			wantCode(h, "the upsert", reader.run(reader.upsert()), "FL006")
			reader.wantBalance("100")
		}
	})
}

func TestMySQLInsertAfterADrawnToken(t *testing.T) {
	t.Parallel()
	h := &accountHolder{bank: newMySQLBank(t), id: 44}
	require.NoError(t, h.QueryRow("CALL fencelock_next_token('accounts/44')").Scan(&h.token))
	h.exec(t, insertAccount(44, 100))
	h.wantAdmitted(h.run(h.upsert()))
}

func TestMySQLLostAnnouncement(t *testing.T) {
	t.Parallel()
	h := &accountHolder{bank: newMySQLBank(t), id: 42, token: 33}
	h.announce()
	h.exec(t, "UPDATE fencelock_fence SET token = 32, passes = 7")
	wantCode(t, "the fence of an older holder", h.run(), "FL008")
	h.exec(t, "DELETE FROM fencelock_fence")
	wantCode(t, "no fence", h.run(), "FL008")
}

// wantInsertNoticed checks that an insert into a table retires the first holder of a new lock, which has read and rolled back.
func (b *bank) wantInsertNoticed(table string, id int) {
	b.Helper()
	h := &accountHolder{bank: b, id: id, token: 33}
	tx, err := h.open()
	require.NoError(b, errors.Join(err, tx.Rollback()))
	b.exec(b, fmt.Sprintf("INSERT INTO %s (id) VALUES (%d)", table, id))
	wantCode(b, "after an insert into "+table, h.run(), "FL006")
	b.wantAdmitted((&accountHolder{bank: b, id: id, token: 34}).run())
}

func TestMySQLInsertIntoARenamedTable(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	long := strings.Repeat("t", 47) // its triggers are named after a digest
	b.exec(t, "CREATE TABLE "+long+" (id INT PRIMARY KEY)")
	b.protect(sqlfence.Protection{Table: long, Guard: "accounts/", Column: "id"})

	b.exec(t, "RENAME TABLE accounts TO ledger, "+long+" TO short")
	b.wantInsertNoticed("ledger", 44)
	b.wantInsertNoticed("short", 45)
}
