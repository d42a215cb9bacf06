// Deposits is a service that keeps balances in the fenced key-value store, so it needs nothing but the cluster.
// docs/guides/go.md runs it.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

func main() {
	cfg, err := client.ConfigFromEnv() // by default, the server at 127.0.0.1:2379
	if err != nil {
		log.Fatal(err)
	}
	locks, err := client.New(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()

	http.HandleFunc("POST /accounts/{id}/deposits", func(w http.ResponseWriter, r *http.Request) {
		amount, err := strconv.Atoi(r.FormValue("amount"))
		if err != nil || amount < 1 || amount > 1_000_000 {
			http.Error(w, "amount: want a number from 1 to 1000000", http.StatusBadRequest)
			return
		}

		switch balance, err := deposit(r.Context(), locks, "accounts/"+r.PathValue("id"), amount); {
		case err == nil:
			fmt.Fprintln(w, "The balance is", balance)
		case errors.Is(err, client.ErrInvalidName):
			http.Error(w, err.Error(), http.StatusBadRequest)
		case errors.Is(err, client.ErrUncertain):
			http.Error(w, "the deposit may have been booked: do not repeat it blindly", http.StatusInternalServerError)
		default: // nothing was written
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	log.Print(http.ListenAndServe("127.0.0.1:"+cmp.Or(os.Getenv("PORT"), "8080"), nil))
}

// deposit adds an amount to an account, which it opens if necessary, and returns the new balance.
func deposit(ctx context.Context, locks *client.Client, account string, amount int) (balance int, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	err = locks.Update(ctx, account, func(_ context.Context, tx kv.Tx) error {
		value, err := tx.Get("balance") // nil if there is none
		if err != nil {
			return err
		}
		old := 0
		if value != nil {
			if old, err = strconv.Atoi(string(value)); err != nil {
				return err
			}
		}

		balance = old + amount
		return tx.Put("balance", []byte(strconv.Itoa(balance)))
	})
	return balance, err
}
