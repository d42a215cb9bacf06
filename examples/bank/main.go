// Bank moves money between ten accounts, each behind a lock of its own. A transfer changes both
// accounts in one commit, so the total stays at 1000 however many processes you start, pause or kill.
// Each transfer has an ID, so it can be retried when its outcome is unknown; see requests.go.
//
//	fencelock server &
//	go run ./bank
package main

import (
	"context"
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

var errNoMoney = errors.New("not enough money in the account")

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

		id := newRequestID()
		err := transfer(ctx, c, id, from, to, amount)
		for isTemporary(err) && ctx.Err() == nil {
			log.Print("retrying: ", err)
			time.Sleep(time.Second)
			err = transfer(ctx, c, id, from, to, amount)
		}

		switch {
		case err == nil:
			fmt.Printf("moved %d from %s to %s\n", amount, from, to)
		case errors.Is(err, errNoMoney), ctx.Err() != nil:
		case errors.Is(err, errTooOld):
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
// cause a deadlock. The timeout matters because UpdateAll holds one account while it waits for the other.
func transfer(ctx context.Context, c *client.Client, id, from, to string, amount int) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	return c.UpdateAll(ctx, []string{from, to}, func(ctx context.Context, txs kv.Txs) error {
		if isNew, err := remember(txs.Of(from), id); err != nil || !isNew {
			return err // nil if an earlier attempt has moved the money
		}
		if err := add(txs.Of(from), -amount); err != nil {
			return err
		}
		return add(txs.Of(to), amount)
	})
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
	if n+amount < 0 {
		return errNoMoney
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
