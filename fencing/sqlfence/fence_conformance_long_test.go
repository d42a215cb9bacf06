//go:build long

package sqlfence_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// After Advance the commit is the caller's, so the fence neither knows of it nor reports its errors.
func TestConformanceOfAdvance(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		t.Run(string(dialect), func(t *testing.T) { fencingtest.Run(t, harness(dialect, viaAdvance)) })
	}
}

func viaAdvance(ctx context.Context, r *table, op fencingtest.Op, fn func(tx *sql.Tx) error) error {
	tx, err := r.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	if err := r.fence.Advance(carrying(ctx, op), tx, op.Guard); err != nil {
		return err
	}
	if err := fn(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func TestConformanceUnderReadCommittedInMySQL(t *testing.T) {
	fencingtest.Run(t, configured(sqlfence.MySQL, viaDo, sqlfence.Config{Isolation: sql.LevelReadCommitted}))
}
