package sqlfence_test

// These tests cover databases that end a transaction while fn is using it, and then continue without a transaction.

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// fn ignores the error of a statement that ended the transaction, and keeps writing.
func TestNothingLastsAfterTheEndOfTheTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		dialect sqlfence.Dialect
		end     []string
	}{
		"mysql, rolled back by hand":      {sqlfence.MySQL, []string{"ROLLBACK"}},
		"mysql, begun again by hand":      {sqlfence.MySQL, []string{"ROLLBACK", "BEGIN"}},
		"postgresql, any error":           {sqlfence.PostgreSQL, []string{"INSERT INTO records VALUES ('a', 'a', 'a')"}},
		"sqlite, ON CONFLICT ROLLBACK":    {sqlfence.SQLite, []string{"INSERT OR ROLLBACK INTO records VALUES ('a', 'a', 'a')"}},
		"sqlite, rolled back by hand":     {sqlfence.SQLite, []string{"ROLLBACK"}},
		"sqlite, begun again by hand":     {sqlfence.SQLite, []string{"ROLLBACK", "BEGIN"}},
		"sqlite, committed in the middle": {sqlfence.SQLite, []string{"COMMIT"}},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, c.dialect)
			f := db.fence(t, sqlfence.Config{})
			db.exec(t, "INSERT INTO records VALUES ('a', 'a', 'a')")

			err := f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
				_ = insert(db, "before")(tx)
				for _, statement := range c.end {
					_, _ = tx.Exec(statement)
				}
				_ = insert(db, "after")(tx)
				_ = insert(db, "later")(tx)
				return nil
			})

			// PostgreSQL keeps a failed transaction open, and SQLite's hook refuses commits, so it is certain that nothing was written.
			if want := c.dialect == sqlfence.MySQL; err == nil || errors.Is(err, fencing.ErrUncertain) != want {
				t.Errorf("got %v, want an error; ErrUncertain: %v", err, want)
			}
			if got := db.count(t); got != "1" {
				t.Errorf("%s records, want the one that was there", got)
			}

			if err := f.Do(asHolder(t, 34), db, guard, insert(db, "next")); err != nil || db.count(t) != "2" {
				t.Errorf("the next holder: %v, %s records, want 2", err, db.count(t))
			}
		})
	}
}

// A deadlock also releases the fence's lock. fn retries its statement, as MySQL's
// message suggests, and a newer holder has come in between.
func TestDeadlockInFn(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	f := db.fence(t, sqlfence.Config{})
	db.exec(t, "INSERT INTO records VALUES ('r', 'a', '0'), ('r', 'b', '0'), ('r', 'n', '100')")
	const touch = "UPDATE records SET value = value + 1 WHERE guard = 'r' AND name = "

	err := f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
		var seen int
		readErr := tx.QueryRow("SELECT value FROM records WHERE guard = 'r' AND name = 'n'").Scan(&seen)
		if err := errors.Join(readErr, execAll(touch+"'a'")(tx)); err != nil {
			return err
		}

		other := make(chan error, 1)
		meet := db.beginHeavy(t, touch+"'b'")
		go func() { other <- errors.Join(execAll(touch+"'a'")(meet), meet.Commit()) }()
		db.awaitWaiter(t)
		if err := execAll(touch + "'b'")(tx); err == nil {
			t.Error("no deadlock")
		}
		if err := <-other; err != nil {
			t.Error(err)
		}

		const addTen = "UPDATE records SET value = value + 10 WHERE guard = 'r' AND name = 'n'"
		if err := f.Do(asHolder(t, 34), db, guard, execAll(addTen)); err != nil {
			t.Errorf("the newer holder: %v", err)
		}

		if err := execAll(touch + "'b'")(tx); err != nil {
			t.Errorf("the second try: %v", err)
		}
		_, err := tx.Exec("UPDATE records SET value = ? WHERE guard = 'r' AND name = 'n'", seen+1)
		return err
	})

	if !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUncertain", err)
	}
	if got := db.value(t, "SELECT value FROM records WHERE name = 'n'"); got != "110" {
		t.Errorf("the number is %s, want 110: the newer holder's update is lost", got)
	}
}

// beginHeavy begins a transaction that has written so much that InnoDB aborts the other one
// in a deadlock.
func (db *database) beginHeavy(t testing.TB, statement string) *sql.Tx {
	t.Helper()
	tx, err := db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	const fill = `INSERT INTO records WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 200)
		SELECT 'heavy', n, '' FROM numbers`
	if err := execAll(fill, statement)(tx); err != nil {
		t.Fatal(err)
	}
	return tx
}

// fn ends the transaction, though it must not. The outcome is reported as uncertain even if fn then
// fails, and the connection cannot write to a protected table afterwards.
func TestFnCommits(t *testing.T) {
	failure := errors.New("failure")
	fail := func(*sql.Tx) error { return failure }
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL} {
		t.Run(string(dialect), func(t *testing.T) {
			b := newBank(t, dialect)
			b.SetMaxOpenConns(1)

			cases := map[string][]func(*sql.Tx) error{
				"Commit":             {(*sql.Tx).Commit},
				"Commit and failure": {(*sql.Tx).Commit, fail},
				"COMMIT and failure": {execAll("COMMIT", "BEGIN"), fail},
				"ROLLBACK":           {execAll("ROLLBACK")},
			}
			if dialect == sqlfence.MySQL {
				cases["autocommit"] = append(cases["autocommit"], execAll("SET autocommit = 1"))
			} else {
				cases["COMMIT"] = append(cases["COMMIT"], execAll("COMMIT", "BEGIN"))
			}

			for name, steps := range cases {
				var cause error
				err := b.fence.Do(asHolder(t, 33), b, guard, func(tx *sql.Tx) error {
					require.NoError(t, execAll(debit)(tx))
					for _, step := range steps {
						cause = step(tx)
					}
					return cause
				})

				if !errors.Is(err, fencing.ErrUncertain) || (cause != nil && !errors.Is(err, cause)) {
					t.Errorf("%s: got %v, want ErrUncertain with the cause %v", name, err, cause)
				}
				if err := b.unfenced(debit); err == nil {
					t.Errorf("%s: the connection could write without the fence", name)
				}
			}

			if err := b.fence.Do(asHolder(t, 33), b, guard, fail); !errors.Is(err, failure) || errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("a plain failure: got %v, want it unchanged", err)
			}
		})
	}
}

// A deadlock rolls the transaction back, as this ROLLBACK does. What fn writes afterwards is stored.
func TestFnCommitsAfterADeadlock(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	err := db.fence(t, sqlfence.Config{}).Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
		return errors.Join(execAll("ROLLBACK")(tx), insert(db, "a")(tx), tx.Commit())
	})
	if !errors.Is(err, fencing.ErrUncertain) || db.count(t) != "1" {
		t.Errorf("got %v and %s records, want ErrUncertain and 1", err, db.count(t))
	}
}

// fn rolls back, and the fence's next pass confirms that, unless another holder has come first. In MySQL, the pass cannot
// rule out that fn has committed something after a deadlock.
func TestFnRollsBack(t *testing.T) {
	failure := errors.New("failure")
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		err := f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
			require.NoError(t, errors.Join(insert(db, "a")(tx), tx.Rollback()))
			return failure
		})
		if !errors.Is(err, failure) || errors.Is(err, fencing.ErrUncertain) != (db.dialect == sqlfence.MySQL) || db.count(t) != "0" {
			t.Errorf("got %v and %s records, want fn's error, ErrUncertain only in MySQL, and none", err, db.count(t))
		}
		if err := f.Do(asHolder(t, 32), db, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("an older holder: got %v, want ErrStale", err)
		}

		err = f.Do(asHolder(t, 34), db, guard, func(tx *sql.Tx) error {
			return errors.Join(tx.Rollback(), f.Do(asHolder(t, 35), db, guard, execAll()))
		})
		if !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("after a newer holder: got %v, want ErrUncertain", err)
		}
	})
}

// On a caller's own connection, the late rollback of a canceled transaction could undo a write that Do acknowledges.
func TestSingleConnectionIsNoDB(t *testing.T) {
	if _, accepted := any(new(sql.Conn)).(sqlfence.DB); accepted {
		t.Error("a *sql.Conn is accepted as a DB")
	}
}

// fn commits, though it must not, and then a second fault would by itself mean that nothing was written.
func TestFnCommitsThenAnotherFault(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		faults := map[string]func(context.CancelFunc){
			"the fence is lost": func(context.CancelFunc) { db.exec(t, "DELETE FROM "+db.table("fence")) },
		}
		if db.dialect == sqlfence.MySQL { // in PostgreSQL, Do cannot detect the commit once its context has ended
			faults["the context ends"] = func(cancel context.CancelFunc) { cancel() }
		}

		token := fencing.Token(33)
		for name, then := range faults {
			for _, result := range []error{nil, errors.New("failure")} {
				token++
				ctx, cancel := context.WithCancel(asHolder(t, token))
				require.NoError(t, f.Do(ctx, db, guard, execAll()))

				err := f.Do(ctx, db, guard, func(tx *sql.Tx) error {
					require.NoError(t, tx.Commit())
					then(cancel)
					return result
				})
				cancel()

				if !errors.Is(err, fencing.ErrUncertain) {
					t.Errorf("%s, and fn returns %v: got %v, want ErrUncertain", name, result, err)
				}
			}
		}
	})
}
