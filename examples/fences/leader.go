package fences

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func chargeFees(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB) error {
	election := recipe.Election{Name: "billing", MaxSilence: time.Minute}
	return recipe.Lead(ctx, c, election, func(ctx context.Context, _ *client.Lock) error {
		for {
			due, err := queryIDs(ctx, db, "SELECT id FROM accounts WHERE fees_due > 0")
			if err != nil {
				return err // Lead logs it, and campaigns again
			}
			for _, id := range due {
				if err := chargeAccount(ctx, c, fence, db, id); err != nil && ctx.Err() == nil {
					log.Printf("charge account %d: %v", id, err) // one bad account must not hold up the others
				}
				fencing.Progress(ctx) // a leader that skips an account is not hung
			}
			fencing.Progress(ctx) // nor is one with nothing to do

			select {
			case <-ctx.Done(): // leadership was lost, or this process is shutting down
				return ctx.Err()
			case <-time.After(10 * time.Second):
			}
		}
	})
}

func chargeAccount(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB, id int) error {
	name := fmt.Sprintf("accounts/%d", id) // the lock that every writer of this row takes

	wait, cancel := context.WithTimeout(ctx, 5*time.Second) // a busy account is left for the next round
	defer cancel()
	l, err := c.Acquire(wait, name, client.Options{MaxSilence: 30 * time.Second})
	if err != nil {
		return err
	}

	return l.Do(ctx, func(ctx context.Context, _ *client.Lock) error {
		return fence.Do(ctx, db, name, func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance - fees_due, fees_due = 0 WHERE id = $1", id)
			return err
		})
	})
}

func queryIDs(ctx context.Context, db *sql.DB, query string, args ...any) ([]int, error) {
	rows, err := db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	var ids []int
	for rows.Next() {
		var id int
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, rows.Err()
}
