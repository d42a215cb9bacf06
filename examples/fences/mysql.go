package fences

import (
	"context"
	"database/sql"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func inMySQL(ctx context.Context, locks *client.Client, db *sql.DB) error {
	fence, err := sqlfence.New(sqlfence.Config{Dialect: sqlfence.MySQL, Verify: locks.Check})
	if err != nil {
		return err
	}
	if err := fence.Install(ctx, db); err != nil {
		return err
	}
	withdraw := func(ctx context.Context) error {
		return fence.Do(ctx, db, "accounts/42", func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance - 10 WHERE id = 42")
			return err
		})
	}
	return overtaken(ctx, locks, "accounts/42", withdraw) // a *fencing.StaleError
}
