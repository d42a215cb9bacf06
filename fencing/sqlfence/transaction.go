package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// pool is a connection pool from database/sql or pgx.
type pool interface {
	querier

	// open begins a transaction. ctx also governs its commit.
	open(ctx context.Context, cfg Config) (*transaction, error)
}

// driverTx is a transaction from database/sql or pgx.
type driverTx interface {
	querier
	Commit() error
	Rollback() error
}

// transaction is the transaction of one Do. What fn writes takes effect with its commit
// or not at all.
//
// PostgreSQL guarantees that itself: after an error it accepts only a rollback. MySQL
// ends the transaction after a deadlock, SQLite after ON CONFLICT ROLLBACK or on a full
// disk, and both would then commit each further statement of fn on its own. So the
// transaction has a connection to itself. In MySQL, autocommit is off on that connection:
// further statements belong to another transaction, which nobody commits. In SQLite, the
// connection's commit hook refuses every commit except that of Do.
type transaction struct {
	driverTx
	dialect Dialect
	conn    *sql.Conn // nil in PostgreSQL

	receipts  []string            // of the passes with which it began
	sealed    bool                // it has ended while fn ran, and the library or SQLite's hook has refused all later writes
	over      bool                // the server has said that it committed or rolled back
	entered   []fencing.Sequencer // the fences that were entered, until Do has committed
	onCommit  func()              // called once the server has confirmed the commit
	mayCommit atomic.Bool
}

// sqlTx implements driverTx for database/sql.
type sqlTx struct {
	querier
	tx *sql.Tx
}

func (t sqlTx) Commit() error   { return t.tx.Commit() }
func (t sqlTx) Rollback() error { return t.tx.Rollback() }

// sqlPool implements pool for database/sql.
type sqlPool struct {
	querier
	db DB
}

func (p sqlPool) open(ctx context.Context, cfg Config) (*transaction, error) {
	if err := ctx.Err(); err != nil {
		return nil, err // a failed prepare would discard the connection
	}

	t := &transaction{dialect: cfg.Dialect}
	begin := p.db.BeginTx
	if t.dialect != PostgreSQL {
		conn, err := p.db.Conn(ctx)
		if err != nil {
			return nil, err
		}
		t.conn = conn
		begin = conn.BeginTx
	}
	if err := t.prepare(ctx); err != nil {
		t.close()
		return nil, err
	}

	tx, err := begin(ctx, &sql.TxOptions{Isolation: cfg.Isolation})
	if err != nil {
		t.close()
		return nil, err
	}
	t.driverTx = sqlTx{sqlQuerier{tx}, tx}
	return t, nil
}

func (t *transaction) prepare(ctx context.Context) error {
	switch t.dialect {
	case MySQL:
		_, err := t.conn.ExecContext(ctx, `SET @fencelock_autocommit = @@autocommit, autocommit = 0`)
		return err
	case SQLite:
		return t.hook(t.mayCommit.Load)
	}
	return nil
}

// restore undoes prepare.
func (t *transaction) restore(ctx context.Context) error {
	if t.dialect == SQLite {
		return t.hook(nil)
	}

	if !t.over { // otherwise, turning autocommit on would commit the open transaction
		if _, err := t.conn.ExecContext(ctx, "ROLLBACK"); err != nil {
			return err
		}
	}
	if err := t.checkLeft(ctx); err != nil {
		return err
	}
	_, err := t.conn.ExecContext(ctx, `SET autocommit = @fencelock_autocommit`)
	return err
}

var errStillEntered = errors.New("the connection has still entered a fence")

// checkLeft returns errStillEntered if the connection is still inside a fence after a rollback in MySQL,
// which happens if fn has committed. Protected tables would then be writable for the connection's next user.
func (t *transaction) checkLeft(ctx context.Context) error {
	if len(t.entered) == 0 {
		return nil
	}

	// In autocommit mode a read waits for no lock, even under SERIALIZABLE.
	if _, err := t.conn.ExecContext(ctx, `SET autocommit = 1`); err != nil {
		return err
	}
	for _, seq := range t.entered {
		const query = `SELECT COUNT(*) FROM fencelock_fence WHERE guard = x'%x' AND writer = CONNECTION_ID() AND entered`
		var entered bool
		if err := t.conn.QueryRowContext(ctx, fmt.Sprintf(query, seq.Lock)).Scan(&entered); err != nil {
			return err
		}
		if entered {
			return errStillEntered
		}
	}
	return nil
}

// hook makes SQLite call allow before each commit, or stop calling it if allow is nil. In
// each driver, the method takes a function that returns a different integer type.
func (t *transaction) hook(allow func() bool) error {
	return t.conn.Raw(func(conn any) error {
		register := reflect.ValueOf(conn).MethodByName("RegisterCommitHook")
		if !register.IsValid() {
			return unsupported(fmt.Sprintf("the SQLite driver has no commit hook: %T lacks the method RegisterCommitHook", conn))
		}

		kind := register.Type().In(0)
		hook := reflect.Zero(kind)
		if allow != nil {
			hook = reflect.MakeFunc(kind, func([]reflect.Value) []reflect.Value {
				refuse := reflect.New(kind.Out(0)).Elem()
				if !allow() {
					refuse.SetInt(1)
				}
				return []reflect.Value{refuse}
			})
		}
		register.Call([]reflect.Value{hook})
		return nil
	})
}

// exclusively runs the last steps of the transaction, so that no statement of another goroutine can come between them.
// Such a statement could end the transaction, as in a deadlock, and MySQL would still acknowledge the commit.
// PostgreSQL and SQLite need none of this, because they refuse that commit.
//
// A *sql.Tx cannot be held across two calls, so the steps run on the driver's connection. The rollback that
// follows closes the *sql.Tx.
func (t *transaction) exclusively(ctx context.Context, steps func() error) error {
	if t.dialect != MySQL {
		return steps()
	}

	var err error
	shared := t.driverTx
	closed := t.conn.Raw(func(conn any) error {
		t.driverTx = rawTx{shared, conn.(driver.Conn)}
		defer func() { t.driverTx = shared }()
		err = steps()
		return nil // on driver.ErrBadConn, Raw would wait for the *sql.Tx to end
	})
	if closed != nil {
		return steps() // reports why the transaction has ended
	}

	rollback := shared.Rollback()
	t.over = rollback == nil
	if errors.Is(rollback, sql.ErrTxDone) && ctx.Err() == nil {
		t.sealed = true
		return errEndedEarly
	}
	return err
}

// rawTx sends statements and the commit straight to a driver's connection, inside [sql.Conn.Raw].
type rawTx struct {
	driverTx // must not be used before Raw has returned
	conn     driver.Conn
}

// exec takes no arguments, because MySQL's calls have theirs in the text.
func (t rawTx) exec(ctx context.Context, statement string, _ ...any) error {
	if err := ctx.Err(); err != nil {
		return err // database/sql may have rolled back already
	}
	if conn, ok := t.conn.(driver.ExecerContext); ok {
		if _, err := conn.ExecContext(ctx, statement, nil); !errors.Is(err, driver.ErrSkip) {
			return err
		}
	}

	// A wrapper can hide the driver's optional methods.
	prepared, err := t.conn.Prepare(statement)
	if err != nil {
		return err
	}
	defer prepared.Close()
	if stmt, ok := prepared.(driver.StmtExecContext); ok {
		_, err = stmt.ExecContext(ctx, nil)
	} else {
		_, err = prepared.Exec(nil) //nolint:staticcheck // the wrapper has no other method
	}
	return err
}

// Commit also begins a read-only transaction. A write that has been waiting for the connection would otherwise be
// acknowledged, and then rolled back. The commit stands even if that step fails.
func (t rawTx) Commit() error {
	if err := t.exec(context.Background(), "COMMIT"); err != nil {
		return err
	}
	_ = t.exec(context.Background(), "START TRANSACTION READ ONLY")
	return nil
}

func (t *transaction) commit() error {
	t.mayCommit.Store(true)
	if err := commit(t.driverTx); err != nil {
		return err
	}
	t.over = true
	t.entered = nil
	t.onCommit()
	return nil
}

// cleanupTimeout limits how long close waits for the answers to its own statements.
const cleanupTimeout = 2 * time.Second

// close rolls back what was not committed, and returns the connection to the pool in its
// original state, or closes it if that is not possible. It reports whether it found that fn
// had committed.
func (t *transaction) close() (committed bool) {
	if t.driverTx != nil && t.Rollback() == nil {
		t.over = true
	}
	if t.conn == nil {
		return false
	}
	defer t.conn.Close() // waits for a rollback that database/sql has begun in the background

	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	err := t.restore(ctx)
	if err != nil {
		_ = t.conn.Raw(func(any) error { return driver.ErrBadConn })
	}
	return errors.Is(err, errStillEntered)
}
