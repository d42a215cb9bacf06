package fences

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// outcome is what a call has reported, and what it has left behind.
type outcome struct {
	Report  string
	Balance int
}

// Every library meets every situation of the table that the clients of all languages share; see its README.
func TestOutcomes(t *testing.T) {
	var table []struct {
		Name, Steps string
		Allowed     []outcome
	}
	require.NoError(t, json.Unmarshal([]byte(require.File(t, "../../fencing/sqlfence/testdata/outcomes.json")), &table))
	if len(table) < len(situations) {
		t.Errorf("the table has %d situations, want all %d that this test knows", len(table), len(situations))
	}

	for name, lib := range libraries {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newProtectedBank(t, lib.dialect)
			for _, row := range table {
				block, known := situations[row.Name]
				if !known {
					t.Errorf("the situation %q is unknown", row.Name)
					continue
				}
				if row.Name == "awaited-siblings" && lib.oneGoroutine {
					t.Logf("%s cannot be expressed: two statements that start at once are a data race in this library", row.Name)
					continue
				}

				t.Run(row.Name, func(t *testing.T) { b.check(t, lib, block, row.Allowed) })
				if strings.Contains(row.Steps, "returns or fails") {
					failing := func(r *trial, s session) error { return errors.Join(block(r, s), errDeclined) }
					t.Run(row.Name+", failing", func(t *testing.T) { b.check(t, lib, failing, row.Allowed) })
				}
			}
		})
	}
}

var errDeclined = errors.New("the charge was declined")

// situations has the block of each situation. Statements get a context that outlives the call, so that it does not stop them.
var situations = map[string]func(r *trial, s session) error{
	"commit": func(r *trial, s session) error { return s.withdraw(r.ctx) },
	"failure": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		return errDeclined
	},
	"awaited-siblings": func(r *trial, s session) error {
		results := make(chan error)
		for range 2 {
			go func() { results <- s.withdraw(r.ctx) }()
		}
		return errors.Join(<-results, <-results)
	},
	"unrelated-task": func(r *trial, s session) error {
		r.tasks.Go(func() { <-r.nextIsOpen }) // nothing can stop a goroutine, but the call must not wait for it either
		return s.withdraw(r.ctx)
	},
	"caught-failure": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		if s.exec(r.ctx, "INSERT INTO notes VALUES (-1)") == nil {
			r.t.Error("a negative note was accepted")
		}
		return nil
	},
	"unawaited-failure": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		r.leaveRunning(func() error { return s.exec(r.ctx, "INSERT INTO notes VALUES (-"+r.gate.slow+")") })
		return nil
	},
	"statement-in-flight": func(r *trial, s session) error {
		r.leaveRunning(func() error { return errors.Join(r.slow(r.ctx, s), s.withdraw(r.ctx)) })
		return errDeclined
	},
	"sibling-after-failure": func(r *trial, s session) error {
		r.late(s.withdraw)
		return errDeclined
	},
	"sibling-after-success": func(r *trial, s session) error {
		r.late(s.withdraw)
		return s.withdraw(r.ctx)
	},
	"sibling-in-no-transaction": func(r *trial, s session) error {
		r.between = func() { r.wantRefused(s.exec(r.ctx, "INSERT INTO notes VALUES (1)")) }
		return errDeclined
	},
	"statement-built-earlier": func(r *trial, s session) error {
		withdraw, err := s.build(r.ctx)
		r.must(err)
		r.late(withdraw)
		return errDeclined
	},
	"nested-rollback": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		err := s.nest(r.ctx, func(nested session) error {
			r.must(nested.withdraw(r.ctx))
			return errDeclined
		})
		if !errors.Is(err, errDeclined) {
			r.t.Errorf("the nested transaction: got %v, want %v", err, errDeclined)
		}
		return nil
	},
	"nested-after-failure": func(r *trial, s session) error {
		nested, commit, err := s.begin(r.ctx)
		r.must(err)
		r.late(func(ctx context.Context) error { return errors.Join(nested.withdraw(ctx), commit(ctx)) })
		return errDeclined
	},
	"nested-left-open": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		_, _, err := s.begin(r.ctx)
		r.must(err)
		return nil
	},
	"rollback-by-block": func(r *trial, s session) error {
		r.must(errors.Join(s.withdraw(r.ctx), s.rollback(r.ctx)))
		r.wantsUncertain = r.lib.dialect == sqlfence.MySQL
		return nil
	},
	"transaction-timeout": func(r *trial, s session) error { // in Go, that is the call's context
		r.must(s.withdraw(r.ctx))
		r.cancel(context.DeadlineExceeded)
		r.wantsFailure = true
		_ = s.withdraw(r.ctx)
		return nil
	},
	"statement-timeout": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		defer r.gate.open()
		ctx, cancel := context.WithTimeout(r.ctx, 50*time.Millisecond)
		defer cancel()
		return r.slow(ctx, s)
	},
	"cancellation": func(r *trial, s session) error {
		r.must(s.withdraw(r.ctx))
		defer r.gate.open()
		r.tasks.Go(func() {
			r.gate.await(r.t)
			r.cancel(nil)
		})
		return r.slow(r.call, s)
	},
}

// bank has the protected account 42, and the unprotected table notes.
type bank struct {
	dialect     sqlfence.Dialect
	driver, dsn string
	db          *sql.DB
	fence       *sqlfence.Fence
	token       fencing.Token // of the latest holder
}

func newProtectedBank(t *testing.T, dialect sqlfence.Dialect) *bank {
	b := &bank{dialect: dialect}
	b.driver, b.dsn = source(t, dialect)
	b.db = newBank(t, b.driver, b.dsn)
	require.Must(b.db.Exec("CREATE TABLE notes (n int CHECK (n > 0))"))(t)

	b.fence = require.Must(sqlfence.New(sqlfence.Config{Dialect: dialect}))(t)
	require.NoError(t, b.fence.Install(t.Context(), b.db))
	require.NoError(t, b.fence.Protect(t.Context(), b.db, sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id"}))
	return b
}

func (b *bank) nextHolder(t *testing.T) context.Context {
	b.token++
	return holding(t, b.token)
}

// trial is one run of a situation.
type trial struct {
	t    *testing.T
	lib  library
	gate gate

	ctx    context.Context // outlives the call
	call   context.Context
	cancel context.CancelCauseFunc // ends call

	tasks        sync.WaitGroup
	nextIsOpen   chan struct{} // closed once the next holder's transaction is open
	between      func()        // runs after the call, while no transaction is open
	wantsFailure bool          // the user has set a timeout, which the table forbids to ignore

	wantsUncertain bool // the rollback looks like a commit after a deadlock
}

// check runs a block, and then the next holder's transaction.
func (b *bank) check(t *testing.T, lib library, block func(*trial, session) error, allowed []outcome) {
	require.NoError(t, b.fence.Do(b.nextHolder(t), b.db, "accounts/42", func(tx *sql.Tx) error {
		return require.ErrOf(tx.Exec("UPDATE accounts SET balance = 100 WHERE id = 42"))
	}))
	require.Must(b.db.Exec("DELETE FROM notes"))(t)

	r := &trial{t: t, lib: lib, gate: b.closeGate(t), ctx: b.nextHolder(t), nextIsOpen: make(chan struct{}), between: func() {}}
	defer r.gate.open()
	r.call, r.cancel = context.WithCancelCause(r.ctx)
	defer r.cancel(nil)
	run := lib.open(t, b)

	var own error
	err := run(r.call, func(s session) error {
		own = block(r, s)
		return own
	})
	if errors.Is(err, fencing.ErrUncertain) != r.wantsUncertain || (own != nil && !errors.Is(err, own)) || (r.wantsFailure && err == nil) {
		t.Errorf("got %v, want uncertain = %t; the block returned %v", err, r.wantsUncertain, own)
	}

	r.between()
	require.NoError(t, run(b.nextHolder(t), func(session) error {
		close(r.nextIsOpen)
		r.tasks.Wait()
		return nil
	}))

	got := outcome{Report: "success"}
	if err != nil {
		got.Report = "failure"
	}
	var notes int
	const stored = "SELECT balance, (SELECT count(*) FROM notes) FROM accounts WHERE id = 42"
	require.NoError(t, b.db.QueryRow(stored).Scan(&got.Balance, &notes))
	if !slices.Contains(allowed, got) || notes > 0 {
		t.Errorf("got %v (%v) and %d notes, want one of %v and none", got, err, notes, allowed)
	}
}

// must fails the test if a step that only sets the situation up has failed.
func (r *trial) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Errorf("a step of the block: %v", err)
	}
}

func (r *trial) wantRefused(err error) {
	if err == nil {
		r.t.Error("a statement after the call has succeeded, want an error")
	}
}

// slow runs a write that waits at the gate.
func (r *trial) slow(ctx context.Context, s session) error {
	return s.exec(ctx, "INSERT INTO notes VALUES ("+r.gate.slow+")")
}

// late starts a task that works while the next holder's transaction is open.
func (r *trial) late(work func(context.Context) error) {
	r.tasks.Go(func() {
		<-r.nextIsOpen
		r.wantRefused(work(r.ctx))
	})
}

// leaveRunning starts a task, and returns when that waits at the gate. The gate opens as the block ends, or else
// once the library has broken the statement off.
func (r *trial) leaveRunning(work func() error) {
	r.tasks.Go(func() {
		defer r.gate.open()
		_ = work()
	})
	r.gate.await(r.t)
	if !r.lib.oneGoroutine {
		r.tasks.Go(r.gate.open)
	}
}
