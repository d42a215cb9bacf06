package fences

import (
	"context"
	"database/sql"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func chargeFees(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB) error {
	election := recipe.Election{Name: "billing", MaxSilence: time.Minute}
	return recipe.Lead(ctx, c, election, func(ctx context.Context, _ *client.Lock) error {
		for {
			// One fence, named after the election, guards all the rows that a leader writes.
			err := fence.Do(ctx, db, election.Name, func(tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance - fees_due, fees_due = 0 WHERE fees_due > 0")
				return err
			})
			if err != nil {
				return err // Lead logs it, and campaigns again
			}
			select {
			case <-ctx.Done(): // leadership was lost, or this process is shutting down
				return ctx.Err()
			case <-time.After(10 * time.Second):
			}
		}
	})
}
