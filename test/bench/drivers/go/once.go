//go:build !without_ids

package main

import (
	"context"
	"crypto/rand"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

// runOnce makes the transfer with a new request ID.
func (t transfer) runOnce(ctx context.Context, c *client.Client) error {
	input := []byte(strings.Join(t.accounts, " "))
	request := kv.Request{ID: rand.Text(), Lock: t.accounts[0], Input: input, Remember: 10 * time.Minute}
	_, err := c.UpdateOnce(ctx, t.accounts, request, func(ctx context.Context, txs kv.Txs) ([]byte, error) {
		return []byte("paid"), t.book(ctx, txs)
	})
	return err
}
