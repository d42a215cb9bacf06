package fences

import (
	"context"
	"database/sql"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func chargeFees(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB, due <-chan int) error {
	election := recipe.Election{Name: "billing", MaxSilence: time.Minute}
	return recipe.Lead(ctx, c, election, func(ctx context.Context, l *client.Lock) error {
		for {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(10 * time.Second):
				l.Progress() // there is nothing to do, but this leader does not hang
			case account := <-due:
				// One fence, named after the election, guards all the rows that a leader writes.
				err := fence.Do(ctx, db, election.Name, func(tx *sql.Tx) error {
					_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance - 1 WHERE id = $1", account)
					return err
				})
				if err != nil {
					return err
				}
			}
		}
	})
}
