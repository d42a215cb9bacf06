package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"
	_ "time/tzdata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// docs/guides/go.md and docs/guides/kv.md show some of these functions, and test/rules compares them.

func chargeFee(ctx context.Context, locks *client.Client, askForFee func(balance int) int) error {
	return locks.Do(ctx, "accounts/42", func(ctx context.Context, l *client.Lock) error {
		record, err := l.KV().Get(ctx, "balance")
		if err != nil {
			return err
		}
		balance, err := strconv.Atoi(string(record.Value))
		if err != nil {
			return err
		}

		balance -= askForFee(balance) // a slow call, during which the lock can be lost

		_, err = l.KV().Put(ctx, "balance", []byte(strconv.Itoa(balance))) // refused if it was
		return err
	})
}

func closeAccounts(ctx context.Context, locks *client.Client, names []string, archive func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	return locks.DoAll(ctx, names, func(ctx context.Context, held client.LockSet) error {
		if err := archive(ctx); err != nil { // if a lock is lost meanwhile, the update below is refused
			return err
		}
		return held.Update(ctx, func(_ context.Context, txs kv.Txs) error { // all or none
			for _, name := range names {
				if err := txs.Of(name).Delete("balance"); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

func transfer(ctx context.Context, c *client.Client, from, to string, amount int) error {
	if amount <= 0 {
		return errors.New("the amount must be positive")
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	return c.UpdateAll(ctx, []string{from, to}, func(ctx context.Context, txs kv.Txs) error {
		if err := book(txs, from, -amount); err != nil {
			return err
		}
		return book(txs, to, amount)
	})
}

func book(txs kv.Txs, account string, amount int) error {
	value, err := txs.Of(account).Get("balance")
	if err != nil {
		return err
	}
	balance, err := strconv.Atoi(string(value))
	if err != nil {
		return fmt.Errorf("%s has no readable balance: %w", account, err)
	}
	if balance+amount < 0 {
		return errors.New("not enough money") // nothing is written, to either account
	}
	return txs.Of(account).Put("balance", []byte(strconv.Itoa(balance+amount)))
}

func report(ctx context.Context, c *client.Client, build func(context.Context, time.Time) error) error {
	job := recipe.Job{Name: "reports/hourly", Every: time.Hour}
	_, err := recipe.Once(ctx, c, job, func(ctx context.Context, _ *client.Lock, tick time.Time) error {
		return build(ctx, tick) // must return an error if it stops early
	})
	return err // nil if this hour's run has succeeded, here or elsewhere
}

func invoice(ctx context.Context, c *client.Client, send func(context.Context, time.Month) error) error {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		return err
	}

	job := recipe.Job{Name: "invoices/monthly", Cron: "0 0 1 * *", Zone: berlin}
	_, err = recipe.Once(ctx, c, job, func(ctx context.Context, _ *client.Lock, tick time.Time) error {
		return send(ctx, tick.Month()) // must return an error if it stops early
	})
	return err // nil if this month's run has succeeded, here or elsewhere
}

func lead(ctx context.Context, c *client.Client, schedule func(context.Context) error) error {
	return recipe.Lead(ctx, c, recipe.Election{Name: "jobs/scheduler"}, func(ctx context.Context, _ *client.Lock) error {
		return schedule(ctx) // runs until ctx is canceled, which happens when leadership is lost
	})
}

func export(ctx context.Context, locks *client.Client, writePage func(context.Context) (last bool, err error)) error {
	opts := client.Options{MaxSilence: 30 * time.Second}
	return locks.DoWith(ctx, "export", opts, func(ctx context.Context, _ *client.Lock) error {
		for {
			if last, err := writePage(ctx); last || err != nil {
				return err
			}
			fencing.Progress(ctx) // a write behind a fence does this, too
		}
	})
}

// This example shows everyday uses of a client.
func ExampleClient() {
	endpoints, stop := startExampleMember()
	defer stop()
	ctx := context.Background()
	c, err := client.New(client.Config{Endpoints: endpoints})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	accounts := []string{"accounts/42", "accounts/43"}
	err = c.UpdateAll(ctx, accounts, func(_ context.Context, txs kv.Txs) error {
		return errors.Join(txs.Of("accounts/42").Put("balance", []byte("31")), txs.Of("accounts/43").Put("balance", []byte("0")))
	})
	if err != nil {
		log.Fatal(err)
	}

	if err := chargeFee(ctx, c, func(int) int { return 1 }); err != nil {
		log.Fatal(err)
	}
	if err := transfer(ctx, c, "accounts/42", "accounts/43", 5); err != nil {
		log.Fatal(err)
	}
	fmt.Println(transfer(ctx, c, "accounts/43", "accounts/42", 6))
	balance, err := c.Peek(ctx, "accounts/42", "balance")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", balance.Value)

	if err := closeAccounts(ctx, c, accounts, func(ctx context.Context) error { return ctx.Err() }); err != nil {
		log.Fatal(err)
	}
	fmt.Println(transfer(ctx, c, "accounts/42", "accounts/43", 1))

	if err := report(ctx, c, func(ctx context.Context, _ time.Time) error { return ctx.Err() }); err != nil {
		log.Fatal(err)
	}
	if err := invoice(ctx, c, func(ctx context.Context, _ time.Month) error { return ctx.Err() }); err != nil {
		log.Fatal(err)
	}

	term, resign := context.WithCancel(ctx)
	defer resign()
	if err := lead(term, c, func(context.Context) error { resign(); return nil }); !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}

	if err := export(ctx, c, func(context.Context) (bool, error) { return true, nil }); err != nil {
		log.Fatal(err)
	}
	// Output:
	// not enough money
	// 25
	// accounts/42 has no readable balance: strconv.Atoi: parsing "": invalid syntax
}
