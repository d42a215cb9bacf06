package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

// transfer adds an amount to each of its accounts.
type transfer struct {
	accounts []string
	amounts  []int
}

func (t transfer) run(ctx context.Context, c *client.Client, how string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	switch how {
	case "locks":
		return c.DoAll(ctx, t.accounts, func(ctx context.Context, locks client.LockSet) error { return locks.Update(ctx, t.book) })
	case "update":
		return c.UpdateAll(ctx, t.accounts, t.book)
	case "once":
		return t.runOnce(ctx, c)
	}
	return fmt.Errorf("unknown work %q", how)
}

func (t transfer) book(_ context.Context, txs kv.Txs) error {
	for i, account := range t.accounts {
		tx := txs.Of(account)
		value, err := tx.Get("balance")
		if err != nil {
			return err
		}
		balance, err := strconv.Atoi(string(value))
		if err != nil {
			return err
		}
		if err := tx.Put("balance", []byte(strconv.Itoa(balance+t.amounts[i]))); err != nil {
			return err
		}
	}
	return nil
}
