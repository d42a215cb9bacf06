package fences

import (
	"context"
	"database/sql"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func payInterest(ctx context.Context, c *client.Client, fence *sqlfence.Fence, db *sql.DB) error {
	group := recipe.Group{Name: "interest", Partitions: 8, MaxSilence: time.Minute}
	return recipe.Partition(ctx, c, group, func(ctx context.Context, l *client.Lock, partition int) error {
		for {
			// The fence has the name of the partition's lock, such as "interest/@partition-2", and guards all its rows.
			err := fence.Do(ctx, db, l.Name(), func(tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, `UPDATE accounts SET balance = balance + 1, paid_until = paid_until + 1
					WHERE id % 8 = $1 AND paid_until < CURRENT_DATE`, partition)
				return err
			})
			if err != nil {
				return err
			}
			select {
			case <-ctx.Done(): // the partition is moving, or this worker is shutting down
				return nil
			case <-time.After(10 * time.Second):
			}
		}
	})
}
