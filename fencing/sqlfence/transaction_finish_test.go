package sqlfence_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// watchedContext calls back when a statement first looks at it, which is just before the statement waits for its connection.
type watchedContext struct {
	context.Context
	looked func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.looked()
	return c.Context.Done()
}

// fn has left a goroutine behind, whose statement arrives while Do leaves the fence. If a deadlock ended the transaction
// then, MySQL would acknowledge a commit of nothing. The rollback stands in for that deadlock. A write comes too late
// for the commit, so it must not be acknowledged.
func TestNoStatementComesJustBeforeTheCommit(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	tapped, _ := db.throughProxy(t)
	f := db.fence(t, sqlfence.Config{})

	for _, statement := range []string{"ROLLBACK", "INSERT INTO records VALUES ('late', 'late', 'late')"} {
		db.exec(t, "DELETE FROM records")
		var sibling sync.WaitGroup
		var late error
		err := f.Do(asHolder(t, 33), tapped, guard, func(tx *sql.Tx) error {
			activeTap.Store(&tap{"fencelock_leave", func() {
				waiting := make(chan struct{})
				ctx := watchedContext{t.Context(), sync.OnceFunc(func() { close(waiting) })}
				sibling.Go(func() { _, late = tx.ExecContext(ctx, statement) })
				<-waiting
			}})
			return insert(db, "a")(tx)
		})
		sibling.Wait()

		if got := db.count(t); err != nil || got != "1" || activeTap.Load() != nil {
			t.Errorf("%s: got %v and %s records, want a success and 1, after the tap has fired", statement, err, got)
		}
		if late == nil && statement != "ROLLBACK" {
			t.Error("a write was acknowledged, and then rolled back")
		}
	}
}

// wrappingConnector wraps connections as a home-made tracer does, which hides their optional methods.
type wrappingConnector struct{ *database }

func (c wrappingConnector) Connect(context.Context) (driver.Conn, error) {
	conn, err := c.Driver().Open(c.dsn)
	return struct{ driver.Conn }{conn}, err
}

func TestDriverThatOnlyPreparesStatements(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	wrapped := sql.OpenDB(wrappingConnector{db})
	defer wrapped.Close()

	require.NoError(t, db.fence(t, sqlfence.Config{}).Do(asHolder(t, 33), wrapped, guard, insert(db, "a")))
	if got := db.count(t); got != "1" {
		t.Errorf("got %s records, want 1", got)
	}
}
