package fences

import (
	"context"
	"database/sql/driver"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"modernc.org/sqlite"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// gate makes a statement slow, for exactly as long as a test wants.
type gate struct {
	slow    string      // an SQL expression that waits until the gate is open, and is then positive
	reached func() bool // whether a statement is waiting
	open    func()
}

// sqliteGate is the state behind the SQL function gate_is_closed. A function can be registered only once in a process.
type sqliteGate struct{ closed, reached atomic.Bool }

var registerSQLiteGate = sync.OnceValue(func() *sqliteGate {
	state := &sqliteGate{}
	sqlite.MustRegisterScalarFunction("gate_is_closed", 0, func(*sqlite.FunctionContext, []driver.Value) (driver.Value, error) {
		state.reached.Store(true)
		return state.closed.Load(), nil
	})
	return state
})

// closeGate returns a closed gate. It must be called before the connections that use the gate are made.
func (b *bank) closeGate(t *testing.T) gate {
	if b.dialect == sqlfence.SQLite {
		state := registerSQLiteGate()
		state.closed.Store(true)
		state.reached.Store(false)
		return gate{
			slow:    "(WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT 1 FROM n WHERE gate_is_closed()) SELECT max(i) FROM n)",
			reached: state.reached.Load,
			open:    func() { state.closed.Store(false) },
		}
	}

	lock, unlock := "SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"
	slow := "(SELECT 1 FROM pg_advisory_xact_lock(1))"
	waiting := "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'"
	if b.dialect == sqlfence.MySQL {
		lock, unlock = "DO GET_LOCK(DATABASE(), 60)", "DO RELEASE_LOCK(DATABASE())"
		slow = "(GET_LOCK(DATABASE(), 60) + RELEASE_LOCK(DATABASE()))"
		waiting = "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'"
	}

	conn := require.Must(b.db.Conn(t.Context()))(t)
	require.Must(conn.ExecContext(t.Context(), lock))(t)
	return gate{
		slow: slow,
		reached: func() bool {
			var waiters int
			return b.db.QueryRow(waiting).Scan(&waiters) == nil && waiters > 0
		},
		open: sync.OnceFunc(func() {
			defer conn.Close()
			if _, err := conn.ExecContext(context.Background(), unlock); err != nil {
				t.Errorf("open the gate: %v", err)
			}
		}),
	}
}

// await waits until a statement has reached the gate.
func (g gate) await(t *testing.T) {
	deadline := time.Now().Add(time.Minute)
	for poll := time.Tick(time.Millisecond); !g.reached(); <-poll {
		if time.Now().After(deadline) {
			t.Error("no statement has reached the gate")
			return
		}
	}
}
