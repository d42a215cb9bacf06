// Bank moves money between ten accounts, each behind a lock of its own. A transfer changes both
// accounts in one commit, so the total stays at 1000 however many processes you start, pause or kill.
// Each transfer has an ID, so it can be retried when its outcome is unknown.
//
//	fencelock server &
//	go run ./bank
package main

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

const openingBalance = 100

var accounts = []string{"bank/0", "bank/1", "bank/2", "bank/3", "bank/4", "bank/5", "bank/6", "bank/7", "bank/8", "bank/9"}

// The results of a transfer. A decline is a result too, so that it is stored with the request's ID. An error stores
// nothing, and a delayed attempt at the same request could then be paid after the next deposit.
const (
	paid     = "paid"
	declined = "not enough money"
)

// remember is how long the store keeps an ID. A later retry would run again, so run gives up after half of this time.
const remember = 10 * time.Minute

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	cfg, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	if err := run(ctx, cfg); err != nil {
		log.Fatal(err)
	}
}

// run makes random transfers until ctx ends, and prints the total after every 100 attempts.
func run(ctx context.Context, cfg client.Config) error {
	c, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer c.Close()

	for n := 1; ctx.Err() == nil; n++ {
		order := rand.Perm(len(accounts))
		from, to := accounts[order[0]], accounts[order[1]]
		amount := 1 + rand.IntN(50)

		id, began := crand.Text(), time.Now()
		result, err := transfer(ctx, c, id, from, to, amount)
		for isTemporary(err) && ctx.Err() == nil && time.Since(began) < remember/2 {
			log.Print("retrying: ", err)
			time.Sleep(time.Second)
			result, err = transfer(ctx, c, id, from, to, amount)
		}

		switch {
		case err == nil:
			fmt.Printf("%d from %s to %s: %s\n", amount, from, to, result)
		case ctx.Err() != nil:
		case isTemporary(err):
			log.Print("the money may have moved: ", err)
		default:
			return err
		}

		if n%100 == 0 {
			if sum, err := total(ctx, c); err == nil {
				fmt.Println("total:", sum)
			}
		}
	}
	return nil
}

// isTemporary reports whether a retry may succeed. After ErrUncertain, only the request's ID makes it safe.
func isTemporary(err error) bool {
	return errors.Is(err, client.ErrUncertain) || errors.Is(err, client.ErrUnavailable) ||
		errors.Is(err, client.ErrLost) || errors.Is(err, context.DeadlineExceeded)
}

// transfer changes both accounts, or neither, at most once for each ID. The order of the names cannot
// cause a deadlock. The timeout matters because UpdateOnce holds one account while it waits for the other.
func transfer(ctx context.Context, c *client.Client, id, from, to string, amount int) (result string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	request := kv.Request{ID: id, Lock: from, Input: fmt.Appendf(nil, "%d to %s", amount, to), Remember: remember}
	outcome, err := c.UpdateOnce(ctx, []string{from, to}, request, func(_ context.Context, txs kv.Txs) ([]byte, error) {
		available, err := balance(txs.Of(from))
		if err != nil {
			return nil, err
		}
		if available < amount {
			return []byte(declined), nil
		}
		return []byte(paid), errors.Join(add(txs.Of(from), -amount), add(txs.Of(to), amount))
	})
	return string(outcome.Result), err
}

// total reads all accounts as they are at one moment.
func total(ctx context.Context, c *client.Client) (sum int, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	err = c.UpdateAll(ctx, accounts, func(ctx context.Context, txs kv.Txs) error {
		sum = 0 // this function may run more than once
		for _, account := range accounts {
			n, err := balance(txs.Of(account))
			if err != nil {
				return err
			}
			sum += n
		}
		return nil
	})
	return sum, err
}

func add(tx kv.Tx, amount int) error {
	n, err := balance(tx)
	if err != nil {
		return err
	}
	return tx.Put("balance", []byte(strconv.Itoa(n+amount)))
}

func balance(tx kv.Tx) (int, error) {
	value, err := tx.Get("balance")
	if err != nil {
		return 0, err
	}
	if value == nil {
		return openingBalance, nil
	}
	return strconv.Atoi(string(value))
}
