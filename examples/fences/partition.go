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

// payInterest needs the column paid_until, a date, in the table accounts. queryIDs is in leader.go.
func payInterest(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB) error {
	group := recipe.Group{Name: "interest", Partitions: 8, MaxSilence: time.Minute}
	return recipe.Partition(ctx, c, group, func(ctx context.Context, _ *client.Lock, partition int) error {
		for {
			due, err := queryIDs(ctx, db, "SELECT id FROM accounts WHERE id % 8 = $1 AND paid_until < CURRENT_DATE", partition)
			if err != nil {
				return err
			}
			for _, id := range due {
				if err := payAccount(ctx, c, fence, db, id); err != nil && ctx.Err() == nil {
					log.Printf("pay account %d: %v", id, err) // one bad account must not hold up the others
				}
				fencing.Progress(ctx) // a worker that skips an account is not hung
			}
			fencing.Progress(ctx) // nor is one with nothing to do

			select {
			case <-ctx.Done(): // the partition is moving, or this worker is shutting down
				return nil
			case <-time.After(10 * time.Second):
			}
		}
	})
}

// payAccount takes the account's lock, like every other writer of the row. It checks paid_until again, because the partition's
// former worker may have paid in the meantime.
func payAccount(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB, id int) error {
	name := fmt.Sprintf("accounts/%d", id)
	wait, cancel := context.WithTimeout(ctx, 5*time.Second) // a busy account is left for the next round
	defer cancel()
	l, err := c.Acquire(wait, name, client.Options{MaxSilence: 30 * time.Second})
	if err != nil {
		return err
	}

	return l.Do(ctx, func(ctx context.Context, _ *client.Lock) error {
		return fence.Do(ctx, db, name, func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE accounts SET balance = balance + 1, paid_until = paid_until + 1
				WHERE id = $1 AND paid_until < CURRENT_DATE`, id)
			return err
		})
	})
}
