package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/internal/adaptertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func TestConformance(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		t.Run(string(dialect), func(t *testing.T) { fencingtest.Run(t, withAccidents(dialect)) })
	}
}

func harness(dialect sqlfence.Dialect, run runner) fencingtest.Harness {
	return configured(dialect, run, sqlfence.Config{})
}

// withAccidents has no Misconfigure, because the fence does not know which rows a transaction is about.
func withAccidents(dialect sqlfence.Dialect) fencingtest.Harness {
	h := harness(dialect, viaDo)
	h.BackUp = func(t testing.TB, r fencingtest.Resource) func() { return r.(*table).db.backUp(t) }
	if dialect != sqlfence.SQLite { // SQLite has no connection that could lose an answer
		h.SpoilAnswer = spoilCommit
	}
	return h
}

// backUp copies the records and the fences. The function that it returns puts the copies back.
func (db *database) backUp(t testing.TB) (restore func()) {
	if db.dialect == sqlfence.MySQL {
		db = db.asRoot(t)
	}
	db.exec(t, "CREATE TABLE saved_records AS SELECT * FROM records", "CREATE TABLE saved_fence AS SELECT * FROM "+db.table("fence"))
	return func() {
		db.exec(t, "DELETE FROM records", "INSERT INTO records SELECT * FROM saved_records",
			"DELETE FROM "+db.table("fence"), "INSERT INTO "+db.table("fence")+" SELECT * FROM saved_fence")
	}
}

// spoilCommit sends the next operation through a proxy, which breaks the connection instead of answering the commit.
func spoilCommit(t testing.TB, r fencingtest.Resource) {
	direct := r.(*table)
	far, proxy := direct.db.throughProxy(t)
	direct.run = func(ctx context.Context, _ *table, op fencingtest.Op, fn func(tx *sql.Tx) error) error {
		direct.run = viaDo
		return direct.fence.Do(carrying(ctx, op), far, op.Guard, func(tx *sql.Tx) error {
			activeTap.Store(&tap{"COMMIT", func() {
				before := proxy.BytesDown()
				proxy.DropReplies()
				go func() {
					_ = proxy.AwaitDown(ctx, before+1)
					proxy.Reset()
				}()
			}})
			return fn(tx)
		})
	}
}

func configured(dialect sqlfence.Dialect, run runner, cfg sqlfence.Config) fencingtest.Harness {
	return fencingtest.Harness{
		Open: func(t testing.TB, verify fencingtest.Verify) fencingtest.Resource {
			cfg := cfg
			cfg.Verify = verify
			db := open(t, dialect)
			fence := db.patientFence(t, cfg) // the suite would count an eviction as a wrong refusal
			if dialect == sqlfence.MySQL {
				db = db.createUser(t, "holder", holderPrivileges)
				db.asRoot(t).exec(t, "GRANT DELETE ON records TO "+db.login(t).User)
			}
			return &table{db, fence, run}
		},
		Reopen: func(t testing.TB, r fencingtest.Resource) fencingtest.Resource {
			old := r.(*table)
			old.db.Close()
			return &table{connect(t, dialect, old.db.dsn), old.fence, run}
		},
		Without: map[fencingtest.Capability]string{fencingtest.Texts: "a transaction is not handed text"},
	}
}

// runner is one way to run a fenced transaction.
type runner func(ctx context.Context, r *table, op fencingtest.Op, fn func(tx *sql.Tx) error) error

func carrying(ctx context.Context, op fencingtest.Op) context.Context {
	if op.Sequencer == (fencing.Sequencer{}) {
		return ctx
	}
	return fencing.NewContext(ctx, op.Sequencer)
}

func viaDo(ctx context.Context, r *table, op fencingtest.Op, fn func(tx *sql.Tx) error) error {
	return r.fence.Do(carrying(ctx, op), r.db, op.Guard, fn)
}

// table is the table of records as the suite sees it.
type table struct {
	db    *database
	fence *sqlfence.Fence
	run   runner
}

func (r *table) Do(ctx context.Context, op fencingtest.Op) (value string, err error) {
	err = r.run(ctx, r, op, func(tx *sql.Tx) error {
		switch op.Kind {
		case fencingtest.Read:
			query := r.db.sql("SELECT value FROM records WHERE guard = ? AND name = ?")
			err := tx.QueryRowContext(ctx, query, op.Guard, op.Key).Scan(&value)
			switch {
			case err != nil && !errors.Is(err, sql.ErrNoRows):
				return err
			case op.RollBack:
				return errNothingToDo
			}
			return nil
		case fencingtest.Write:
			return put(ctx, tx, r.db, op.Guard, op.Key, op.Value)
		case fencingtest.Delete:
			_, err := tx.ExecContext(ctx, r.db.sql("DELETE FROM records WHERE guard = ? AND name = ?"), op.Guard, op.Key)
			return err
		}
		return nil
	})
	if errors.Is(err, errNothingToDo) {
		return value, nil
	}
	return value, err
}

func put(ctx context.Context, tx *sql.Tx, db *database, guard, key, value string) error {
	if _, err := tx.ExecContext(ctx, db.sql("DELETE FROM records WHERE guard = ? AND name = ?"), guard, key); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, db.sql("INSERT INTO records VALUES (?, ?, ?)"), guard, key, value)
	return err
}

// SQLite does its work inside the user's process, which is killed here.
func TestCrash(t *testing.T) {
	adaptertest.Crash(t, adaptertest.CrashHarness{
		Open: func(t testing.TB, dir string, step func(name string)) fencingtest.Resource {
			db := connect(t, sqlfence.SQLite, sqliteFile(dir))
			db.exec(t, "CREATE TABLE IF NOT EXISTS records (guard TEXT, name TEXT, value TEXT, PRIMARY KEY (guard, name))")
			return &table{db, db.fence(t, sqlfence.Config{}), stepping(step)}
		},
	})
}

func stepping(step func(name string)) runner {
	return func(ctx context.Context, r *table, op fencingtest.Op, fn func(tx *sql.Tx) error) error {
		step("begin")
		defer step("after the commit")
		return viaDo(ctx, r, op, func(tx *sql.Tx) error {
			step("the work")
			defer step("commit")
			return fn(tx)
		})
	}
}
