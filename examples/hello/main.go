// Hello adds 10 to a balance in the fenced key-value store.
package main

import (
	"context"
	"fmt"
	"log"
	"strconv"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

func main() {
	cfg, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	c, err := client.New(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	var balance int
	err = c.Update(context.Background(), "acct", func(ctx context.Context, tx kv.Tx) error {
		value, err := tx.Get("balance")
		if err != nil {
			return err
		}
		balance = 0
		if value != nil {
			if balance, err = strconv.Atoi(string(value)); err != nil {
				return err
			}
		}
		balance += 10
		return tx.Put("balance", []byte(strconv.Itoa(balance)))
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("The balance is", balance)
}
