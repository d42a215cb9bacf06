// Hello takes a lock, and adds 10 to a balance in the fenced key-value store.
package main

import (
	"context"
	"fmt"
	"log"
	"strconv"

	"github.com/fencelock/fencelock/client"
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
	err = c.Do(context.Background(), "acct", func(ctx context.Context, l *client.Lock) error {
		record, err := l.KV().Get(ctx, "balance")
		if err != nil {
			return err
		}
		balance, _ = strconv.Atoi(string(record.Value)) // 0 if there is none
		balance += 10
		_, err = l.KV().Put(ctx, "balance", []byte(strconv.Itoa(balance))) // refused if the lock is lost
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("The balance is", balance)
}
