// Withdraw changes a row of a protected table under a lock, and then shows the database refusing a former holder.
// It is the first program of docs/guides/go-sql.md, and TestGoSQLPage in test/docs runs it.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	db := must(sql.Open("pgx", os.Getenv("DATABASE_URL")))
	defer db.Close()
	locks := must(client.New(must(client.ConfigFromEnv()))) // by default, the server at 127.0.0.1:2379
	defer locks.Close()
	// Verify asks the server about each new token, so that a made-up one cannot raise the fence.
	fence := must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL, Verify: locks.Check}))

	withdraw := func(ctx context.Context) error { // ctx carries the lock's token
		return fence.Do(ctx, db, "accounts/42", func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance - 10 WHERE id = 42")
			return err
		})
	}

	// Take the lock twice, and withdraw each time.
	var holders []fencing.Sequencer
	for range 2 {
		err := locks.Do(ctx, "accounts/42", func(ctx context.Context, l *client.Lock) error {
			holders = append(holders, l.Sequencer())
			return withdraw(ctx)
		})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("withdrew 10")
	}

	// The first holder writes again, as if it had stalled and just woken up.
	fmt.Println(withdraw(fencing.NewContext(ctx, holders[0])))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
