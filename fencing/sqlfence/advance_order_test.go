//go:build long

package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// A (33) adds 1 to a number and commits, between B's (34) read of it and B's write, which
// adds 10. If B reads before Advance, the database decides whether A's update is lost.
func TestReadingBeforeAdvance(t *testing.T) {
	for name, c := range map[string]struct {
		dialect   sqlfence.Dialect
		isolation sql.IsolationLevel
		lost      bool // else B's transaction fails
	}{
		"mysql, repeatable read":      {sqlfence.MySQL, sql.LevelRepeatableRead, false},
		"mysql, read committed":       {sqlfence.MySQL, sql.LevelReadCommitted, true},
		"postgresql, read committed":  {sqlfence.PostgreSQL, sql.LevelReadCommitted, true},
		"postgresql, repeatable read": {sqlfence.PostgreSQL, sql.LevelRepeatableRead, false},
		"postgresql, serializable":    {sqlfence.PostgreSQL, sql.LevelSerializable, false},
		"sqlite":                      {sqlfence.SQLite, sql.LevelDefault, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := newCounter(t, c.dialect)
			err := n.transaction(c.isolation, func(tx *sql.Tx) error {
				seen := n.read(tx)
				n.add(33)
				if err := n.fence.Advance(asHolder(t, 34), tx, guard); err != nil {
					return err
				}
				return n.write(tx, seen+10)
			})

			want := 1
			if c.lost {
				want = 10
			}
			if got := n.now(); got != want || (err == nil) != c.lost {
				t.Errorf("got %d, and %v for B's transaction; want %d, and A's update lost: %v", got, err, want, c.lost)
			}
		})
	}
}

// With Advance first, no update is lost at any isolation level.
func TestAdvanceFirst(t *testing.T) {
	for _, isolation := range []sql.IsolationLevel{
		sql.LevelDefault, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable,
	} {
		t.Run(isolation.String(), func(t *testing.T) {
			for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL} {
				n := newCounter(t, dialect)
				n.fence = n.db.patientFence(t, sqlfence.Config{Isolation: isolation}) // an eviction would break a read or a commit

				var wait sync.WaitGroup
				for token := range fencing.Token(2) {
					for range 20 {
						wait.Go(func() { n.add(33 + token) })
					}
				}
				wait.Wait()

				if got := n.now(); got != n.acknowledged {
					t.Errorf("%s: the number is %d after %d acknowledged additions", dialect, got, n.acknowledged)
				}
				if n.acknowledged == 0 {
					t.Errorf("%s: got no acknowledged addition, want some", dialect)
				}
			}
		})
	}
}

// Above READ COMMITTED, PostgreSQL aborts a transaction that waited for a row that then
// changed. At the fence this is routine and fn has not run yet, so no caller should see
// the error, however many goroutines share a lock.
func TestManyGoroutinesOfOneHolder(t *testing.T) {
	const goroutines, rounds = 20, 10
	for _, isolation := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		t.Run(isolation.String(), func(t *testing.T) {
			db := open(t, sqlfence.PostgreSQL)
			f := db.fence(t, sqlfence.Config{Isolation: isolation, Verify: func(context.Context, fencing.Sequencer) error { return nil }})

			var wait sync.WaitGroup
			for range goroutines {
				wait.Go(func() {
					for range rounds {
						ran := false
						err := f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
							ran = true
							return execAll("SELECT pg_sleep(0.001)")(tx)
						})
						if !ran {
							t.Errorf("refused at the fence: %v", err)
						} else if err != nil {
							t.Error(err)
						}
					}
				})
			}
			wait.Wait()
		})
	}
}

// counter is a number behind a fence.
type counter struct {
	*testing.T
	db    *database
	fence *sqlfence.Fence

	mu           sync.Mutex
	acknowledged int
}

func newCounter(t *testing.T, dialect sqlfence.Dialect) *counter {
	t.Helper()
	db := open(t, dialect)
	db.exec(t, "CREATE TABLE counter (n INT)", "INSERT INTO counter VALUES (0)")
	return &counter{T: t, db: db, fence: db.fence(t, sqlfence.Config{})}
}

func (n *counter) read(tx *sql.Tx) int {
	var number int
	if err := tx.QueryRow("SELECT n FROM counter").Scan(&number); err != nil {
		n.Error(err)
	}
	return number
}

func (n *counter) write(tx *sql.Tx, number int) error {
	_, err := tx.Exec(n.db.sql("UPDATE counter SET n = ?"), number)
	return err
}

// add adds 1 under token; being refused is fine, whatever the reason.
func (n *counter) add(token fencing.Token) {
	err := n.fence.Do(asHolder(n, token), n.db, guard, func(tx *sql.Tx) error { return n.write(tx, n.read(tx)+1) })
	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil {
		n.acknowledged++
	}
}

func (n *counter) now() int {
	var number int
	if err := n.db.QueryRow("SELECT n FROM counter").Scan(&number); err != nil {
		n.Error(err)
	}
	return number
}

func (n *counter) transaction(isolation sql.IsolationLevel, fn func(tx *sql.Tx) error) error {
	tx, err := n.db.BeginTx(context.Background(), &sql.TxOptions{Isolation: isolation})
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := fn(tx); err != nil {
		return err
	}
	return tx.Commit()
}

// Several holders use a new guard, and the first rolls back. MySQL reports a deadlock
// to some of the others, but no caller should see it.
func TestNewGuardWhoseFirstHolderRollsBack(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		for round := range 20 {
			name := string(rune('a' + round))
			ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: name, Token: 33})
			others := make(chan error, 4)
			_ = f.Do(ctx, db, name, func(*sql.Tx) error {
				for range cap(others) { // as if in separate processes
					other, err := sqlfence.New(sqlfence.Config{Dialect: db.dialect})
					if err != nil {
						t.Fatal(err)
					}
					go func() { others <- other.Do(ctx, db, name, func(*sql.Tx) error { return nil }) }()
				}
				db.awaitWaiters(t, cap(others))
				return errors.New("no")
			})

			for range cap(others) {
				if err := <-others; err != nil {
					t.Errorf("round %d: %v", round, err)
				}
			}
		}
	})
}
