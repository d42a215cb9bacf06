//go:build long

package sqlfence_test

// These tests cover databases that end a transaction while fn is using it, and then continue without a transaction.

import (
	"context"
	"database/sql"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// However Do ends, the connection returns to the pool unchanged: with autocommit,
// outside of a transaction.
func TestConnectionComesBackAsItWas(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	db.SetMaxOpenConns(1)
	f := db.fence(t, sqlfence.Config{})

	for name, fn := range map[string]func(tx *sql.Tx, cancel func()) error{
		"committed":           func(*sql.Tx, func()) error { return nil },
		"error":               func(*sql.Tx, func()) error { return errors.New("no") },
		"panic":               func(*sql.Tx, func()) error { panic("no") },
		"goroutine ended":     func(*sql.Tx, func()) error { runtime.Goexit(); return nil },
		"canceled":            func(_ *sql.Tx, cancel func()) error { cancel(); return nil },
		"canceled, and error": func(_ *sql.Tx, cancel func()) error { cancel(); return errors.New("no") },
		"rolled back":         func(tx *sql.Tx, _ func()) error { return execAll("ROLLBACK")(tx) },
		"autocommit by hand":  func(tx *sql.Tx, _ func()) error { return execAll("SET autocommit = 1")(tx) },
	} {
		for range 20 { // a canceled transaction is rolled back by another goroutine
			done := make(chan struct{})
			go func() {
				defer close(done)
				defer func() { _ = recover() }()
				ctx, cancel := context.WithCancel(asHolder(t, 33))
				defer cancel()
				err := f.Do(ctx, db, guard, func(tx *sql.Tx) error { return errors.Join(insert(db, name)(tx), fn(tx, cancel)) })
				if (err == nil) != (name == "committed") {
					t.Errorf("%s: got %v", name, err)
				}
			}()
			<-done

			if got := db.value(t, "SELECT @@autocommit"); got != "1" {
				t.Fatalf("%s: autocommit is %s, want 1", name, got)
			}
			db.exec(t, "SET TRANSACTION READ WRITE") // fails inside a transaction
			db.exec(t, "DELETE FROM records WHERE name = 'committed'")
		}
	}
	if got := db.value(t, "SELECT name FROM records WHERE name <> 'autocommit by hand'"); got != "" {
		t.Errorf("%q was written", got)
	}

	db.exec(t, "SET autocommit = 0, innodb_lock_wait_timeout = 7")
	for _, token := range []fencing.Token{34, 33} { // admitted, refused
		_ = f.Do(asHolder(t, token), db, guard, execAll())
		if got := db.value(t, "SELECT CONCAT(@@autocommit + 0, ' ', @@innodb_lock_wait_timeout)"); got != "0 7" {
			t.Errorf("token %v: autocommit and lock timeout are %q, want 0 and 7", token, got)
		}
	}
}

// A context ends at any point in Do, even while others wait for the same fence.
// Acknowledged writes are applied, refused ones are not, and the pool stays healthy.
func TestContextEndsAtAnyMoment(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		const goroutines, rounds = 4, 60
		db.SetMaxOpenConns(3)
		db.exec(t, "CREATE TABLE counter (n INT)", "INSERT INTO counter VALUES (0)")
		f := db.fence(t, sqlfence.Config{})

		var written, uncertain atomic.Int64
		var wait sync.WaitGroup
		for range goroutines {
			wait.Go(func() {
				for round := range rounds {
					ctx, cancel := context.WithTimeout(asHolder(t, 33), time.Duration(round)*300*time.Microsecond)
					err := f.Do(ctx, db, guard, execAll("UPDATE counter SET n = n + 1"))
					cancel()
					if err == nil {
						written.Add(1)
					} else if errors.Is(err, fencing.ErrUncertain) {
						uncertain.Add(1)
					}
				}
			})
		}
		wait.Wait()

		for range 6 { // on each connection
			if err := f.Do(asHolder(t, 33), db, guard, execAll("UPDATE counter SET n = n + 1")); err != nil {
				t.Error(err)
			}
			db.exec(t, "UPDATE counter SET n = n + 1")
			written.Add(2)
		}

		got, err := strconv.ParseInt(db.value(t, "SELECT n FROM counter"), 10, 64)
		if err != nil || got < written.Load() || got > written.Load()+uncertain.Load() {
			t.Errorf("the counter is %d, %v, after %d acknowledged and %d uncertain additions", got, err, written.Load(), uncertain.Load())
		}
		t.Logf("%d of %d acknowledged, %d uncertain", written.Load()-12, goroutines*rounds, uncertain.Load())
	})
}
