package client_test

import (
	"cmp"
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

func transfer(ctx context.Context, c *client.Client, id, from, to string, amount int) (string, error) {
	if amount <= 0 {
		return "", errors.New("the amount must be positive")
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	request := kv.Request{ID: id, Lock: from, Input: fmt.Appendf(nil, "%d to %s", amount, to), Remember: time.Hour}
	outcome, err := c.UpdateOnce(ctx, []string{from, to}, request, func(_ context.Context, txs kv.Txs) ([]byte, error) {
		return book(txs.Of(from), txs.Of(to), amount)
	})
	return string(outcome.Result), err
}

func book(from, to kv.Tx, amount int) (result []byte, err error) {
	source, sourceErr := from.Get("balance")
	target, targetErr := to.Get("balance")
	if err := cmp.Or(sourceErr, targetErr); err != nil {
		return nil, err
	}
	if source == nil || target == nil {
		return []byte("no such account"), nil
	}

	debited, sourceErr := strconv.Atoi(string(source))
	credited, targetErr := strconv.Atoi(string(target))
	if err := cmp.Or(sourceErr, targetErr); err != nil {
		return nil, err
	}
	if debited < amount {
		return []byte("not enough money"), nil
	}
	return []byte("paid"), errors.Join(
		from.Put("balance", []byte(strconv.Itoa(debited-amount))),
		to.Put("balance", []byte(strconv.Itoa(credited+amount))))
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
	fmt.Println(transfer(ctx, c, "order-1", "accounts/42", "accounts/43", 5))
	balance, err := c.Peek(ctx, "accounts/42", "balance")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", balance.Value)

	if err := closeAccounts(ctx, c, accounts, func(ctx context.Context) error { return ctx.Err() }); err != nil {
		log.Fatal(err)
	}
	fmt.Println(transfer(ctx, c, "order-2", "accounts/42", "accounts/43", 1))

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
	// paid <nil>
	// 25
	// no such account <nil>
}

// Every attempt at a request gets the answer of the first, even if that was a decline and the money has arrived since.
func ExampleClient_UpdateOnce_decline() {
	endpoints, stop := startExampleMember()
	defer stop()
	ctx := context.Background()
	c, err := client.New(client.Config{Endpoints: endpoints})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	setBalance := func(account, balance string) {
		err := c.Update(ctx, account, func(_ context.Context, tx kv.Tx) error { return tx.Put("balance", []byte(balance)) })
		if err != nil {
			log.Fatal(err)
		}
	}
	setBalance("accounts/payer", "100")
	setBalance("accounts/shop", "0")
	fmt.Println(transfer(ctx, c, "order-1", "accounts/payer", "accounts/shop", 200))

	setBalance("accounts/payer", "250")
	fmt.Println(transfer(ctx, c, "order-1", "accounts/payer", "accounts/shop", 200)) // a delayed attempt
	fmt.Println(transfer(ctx, c, "order-2", "accounts/payer", "accounts/shop", 200))
	fmt.Println(transfer(ctx, c, "order-2", "accounts/payer", "accounts/shop", 200)) // a retry

	_, err = transfer(ctx, c, "order-2", "accounts/payer", "accounts/shop", 10)
	fmt.Println("another amount is refused:", errors.Is(err, kv.ErrIDReused))

	for record, err := range c.PeekAll(ctx, "accounts/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s has %s\n", record.Lock, record.Value)
	}
	// Output:
	// not enough money <nil>
	// not enough money <nil>
	// paid <nil>
	// paid <nil>
	// another amount is refused: true
	// accounts/payer has 50
	// accounts/shop has 200
}
