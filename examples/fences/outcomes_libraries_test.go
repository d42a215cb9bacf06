package fences

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"gorm.io/gorm"

	"github.com/fencelock/fencelock/examples/fences/store"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// session is what a library gives to the block of a fenced transaction.
type session struct {
	exec     func(ctx context.Context, statement string) error
	withdraw func(ctx context.Context) error
	build    func(ctx context.Context) (withdraw func(context.Context) error, err error)
	nest     func(ctx context.Context, block func(session) error) error
	begin    func(ctx context.Context) (nested session, commit func(context.Context) error, err error)
	rollback func(ctx context.Context) error
}

// transact runs a block behind the fence of account 42, on a pool of one connection.
type transact func(ctx context.Context, block func(session) error) error

// library is one that docs/guides/go-sql.md names, used as it is there.
type library struct {
	dialect sqlfence.Dialect
	open    func(t *testing.T, b *bank) transact

	// oneGoroutine says that a transaction is not safe for concurrent use. It does not wait for a running statement, but breaks it off.
	oneGoroutine bool
}

var libraries = map[string]library{
	"database-sql":            {dialect: sqlfence.PostgreSQL, open: openPlain},
	"database-sql on MariaDB": {dialect: sqlfence.MySQL, open: openPlain},
	"database-sql on SQLite":  {dialect: sqlfence.SQLite, open: openPlain},
	"pgx":                     {dialect: sqlfence.PostgreSQL, open: openPgx, oneGoroutine: true},
	"GORM":                    {dialect: sqlfence.PostgreSQL, open: openWithGORM},
	"bun":                     {dialect: sqlfence.PostgreSQL, open: openWithBun},
	"sqlc":                    {dialect: sqlfence.PostgreSQL, open: openWithSqlc},
}

// source returns the driver and the address of a new database.
func source(t *testing.T, dialect sqlfence.Dialect) (driver, dsn string) {
	switch dialect {
	case sqlfence.MySQL:
		return "mysql", servers.MariaDB(t)
	case sqlfence.SQLite:
		const pragmas = "?_pragma=recursive_triggers(1)&_pragma=busy_timeout(60000)&_pragma=synchronous(0)"
		return "sqlite", "file:" + filepath.Join(t.TempDir(), "bank.db") + pragmas
	}
	return "pgx", servers.Postgres(t)
}

// through runs blocks with [sqlfence.Fence.Do].
func (b *bank) through(db *sql.DB, adapt func(ctx context.Context, tx *sql.Tx) session) transact {
	db.SetMaxOpenConns(1)
	return func(ctx context.Context, block func(session) error) error {
		return b.fence.Do(ctx, db, "accounts/42", func(tx *sql.Tx) error { return block(adapt(ctx, tx)) })
	}
}

func (b *bank) newPool(t *testing.T) *sql.DB {
	db := require.Must(sql.Open(b.driver, b.dsn))(t)
	t.Cleanup(func() { db.Close() })
	return db
}

// withSavepoints gives s nested transactions in SQL, for libraries that have none on a *sql.Tx.
func withSavepoints(s session) session {
	s.begin = func(ctx context.Context) (session, func(context.Context) error, error) {
		release := func(ctx context.Context) error { return s.exec(ctx, "RELEASE SAVEPOINT nested") }
		return s, release, s.exec(ctx, "SAVEPOINT nested")
	}
	s.nest = func(ctx context.Context, block func(session) error) error {
		_, release, err := s.begin(ctx)
		if err != nil {
			return err
		}
		if err := block(s); err != nil {
			return errors.Join(err, s.exec(ctx, "ROLLBACK TO SAVEPOINT nested"))
		}
		return release(ctx)
	}
	return s
}

func plainSession(tx *sql.Tx) session {
	return session{
		exec: func(ctx context.Context, statement string) error {
			return require.ErrOf(tx.ExecContext(ctx, statement))
		},
		withdraw: func(ctx context.Context) error { return require.ErrOf(tx.ExecContext(ctx, debit)) },
		build: func(ctx context.Context) (func(context.Context) error, error) {
			prepared, err := tx.PrepareContext(ctx, debit)
			return func(ctx context.Context) error { return require.ErrOf(prepared.ExecContext(ctx)) }, err
		},
		rollback: func(context.Context) error { return tx.Rollback() },
	}
}

func openPlain(t *testing.T, b *bank) transact {
	return b.through(b.newPool(t), func(_ context.Context, tx *sql.Tx) session { return withSavepoints(plainSession(tx)) })
}

func openWithSqlc(t *testing.T, b *bank) transact {
	return b.through(b.newPool(t), func(_ context.Context, tx *sql.Tx) session {
		queries := store.New(tx)
		var turn sync.Mutex // a withdrawal is two statements

		s := plainSession(tx)
		s.withdraw = func(ctx context.Context) error {
			turn.Lock()
			defer turn.Unlock()
			balance, err := queries.Balance(ctx, 42)
			if err != nil {
				return err
			}
			return queries.SetBalance(ctx, store.SetBalanceParams{ID: 42, Balance: balance - 10})
		}
		s.build = func(context.Context) (func(context.Context) error, error) {
			return func(ctx context.Context) error {
				return queries.SetBalance(ctx, store.SetBalanceParams{ID: 42, Balance: 90})
			}, nil
		}
		return withSavepoints(s)
	})
}

func openWithBun(t *testing.T, b *bank) transact {
	db := bun.NewDB(b.newPool(t), pgdialect.New())
	return b.through(db.DB, func(_ context.Context, tx *sql.Tx) session {
		update := func() *bun.UpdateQuery {
			return db.NewUpdate().Conn(tx).Model(&Account{ID: 42}).Set("balance = balance - 10").WherePK()
		}
		return withSavepoints(session{
			exec: func(ctx context.Context, statement string) error {
				return require.ErrOf(db.NewRaw(statement).Conn(tx).Exec(ctx))
			},
			withdraw: func(ctx context.Context) error { return require.ErrOf(update().Exec(ctx)) },
			build: func(context.Context) (func(context.Context) error, error) {
				query := update()
				return func(ctx context.Context) error { return require.ErrOf(query.Exec(ctx)) }, nil
			},
			rollback: func(context.Context) error { return tx.Rollback() },
		})
	})
}

func openWithGORM(t *testing.T, b *bank) transact {
	db := openGORM(t, b.dsn)
	return b.through(require.Must(db.DB())(t), func(ctx context.Context, tx *sql.Tx) session {
		fenced := db.WithContext(ctx)
		fenced.Statement.ConnPool = tx
		return gormSession(fenced)
	})
}

func gormSession(db *gorm.DB) session {
	withdraw := func(query *gorm.DB) error { return query.Update("balance", gorm.Expr("balance - 10")).Error }
	return session{
		exec:     func(ctx context.Context, statement string) error { return db.WithContext(ctx).Exec(statement).Error },
		withdraw: func(ctx context.Context) error { return withdraw(db.WithContext(ctx).Model(&Account{ID: 42})) },
		build: func(context.Context) (func(context.Context) error, error) {
			query := db.Model(&Account{ID: 42})
			return func(ctx context.Context) error { return withdraw(query.WithContext(ctx)) }, nil
		},
		nest: func(ctx context.Context, block func(session) error) error {
			return db.WithContext(ctx).Transaction(func(nested *gorm.DB) error { return block(gormSession(nested)) })
		},
		begin: func(ctx context.Context) (session, func(context.Context) error, error) {
			nested := db.WithContext(ctx).SavePoint("nested") // Begin refuses to nest
			return gormSession(nested), func(ctx context.Context) error { return nested.WithContext(ctx).Commit().Error }, nested.Error
		},
		rollback: func(ctx context.Context) error { return db.WithContext(ctx).Rollback().Error },
	}
}

func openPgx(t *testing.T, b *bank) transact {
	config := require.Must(pgxpool.ParseConfig(b.dsn))(t)
	config.MaxConns = 1
	pool := require.Must(pgxpool.NewWithConfig(context.Background(), config))(t)
	t.Cleanup(pool.Close)

	return func(ctx context.Context, block func(session) error) error {
		return sqlfence.DoPgx(ctx, b.fence, pool, "accounts/42", func(tx pgx.Tx) error { return block(pgxSession(tx)) })
	}
}

func pgxSession(tx pgx.Tx) session {
	return session{
		exec:     func(ctx context.Context, statement string) error { return require.ErrOf(tx.Exec(ctx, statement)) },
		withdraw: func(ctx context.Context) error { return require.ErrOf(tx.Exec(ctx, debit)) },
		build: func(ctx context.Context) (func(context.Context) error, error) {
			var batch pgx.Batch
			batch.Queue("withdraw")
			return func(ctx context.Context) error { return tx.SendBatch(ctx, &batch).Close() }, require.ErrOf(tx.Prepare(ctx, "withdraw", debit))
		},
		nest: func(ctx context.Context, block func(session) error) error {
			return pgx.BeginFunc(ctx, tx, func(nested pgx.Tx) error { return block(pgxSession(nested)) })
		},
		begin: func(ctx context.Context) (session, func(context.Context) error, error) {
			nested, err := tx.Begin(ctx)
			return pgxSession(nested), func(ctx context.Context) error { return nested.Commit(ctx) }, err
		},
		rollback: func(ctx context.Context) error { return tx.Rollback(ctx) },
	}
}
