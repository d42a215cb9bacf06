package sqlfence_test

import (
	"context"
	"database/sql"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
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
// then, MySQL would acknowledge a commit of nothing. The rollback stands in for that deadlock.
func TestNoStatementComesJustBeforeTheCommit(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	tapped, _ := db.throughProxy(t)
	f := db.fence(t, sqlfence.Config{})

	var sibling sync.WaitGroup
	err := f.Do(asHolder(t, 33), tapped, guard, func(tx *sql.Tx) error {
		activeTap.Store(&tap{"fencelock_leave", func() {
			waiting := make(chan struct{})
			ctx := watchedContext{t.Context(), sync.OnceFunc(func() { close(waiting) })}
			sibling.Go(func() { _, _ = tx.ExecContext(ctx, "ROLLBACK") })
			<-waiting
		}})
		return insert(db, "a")(tx)
	})
	sibling.Wait()

	if got := db.count(t); err != nil || got != "1" || activeTap.Load() != nil {
		t.Errorf("got %v and %s records, want a success and 1, after the tap has fired", err, got)
	}
}
