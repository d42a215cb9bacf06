package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func wantBalance(t *testing.T, c *client.Client, account string, want int) {
	t.Helper()
	if got, err := c.Peek(t.Context(), account, "balance"); err != nil || string(got.Value) != strconv.Itoa(want) {
		t.Errorf("%s: got %s, %v, want %d", account, got.Value, err, want)
	}
}

func wantResult(t *testing.T, c *client.Client, id, from, to string, amount int, want string) {
	t.Helper()
	if got, err := transfer(t.Context(), c, id, from, to, amount); err != nil || got != want {
		t.Errorf("the request %q: got %q, %v, want %q", id, got, err, want)
	}
}

// A transfer is applied, but its caller gives up before the answer comes. Another process retries it.
func TestRetryAfterAnUnknownOutcome(t *testing.T) {
	other, endpoints := startMember(t)
	faults := &grpcfault.Injector{}
	c, err := client.New(client.Config{Endpoints: endpoints, DialOptions: faults.DialOptions()})
	require.NoError(t, err)
	defer c.Close()
	defer faults.Clear()
	wantResult(t, c, "first", "bank/0", "bank/1", 10, paid)

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	faults.Set(grpcfault.All, grpcfault.Puts("fencelock/kv/bank/0/@/balance"), func(r grpcfault.Request) error {
		defer giveUp()
		return grpcfault.LoseAnswer(r)
	})

	if _, err := transfer(ctx, c, "second", "bank/0", "bank/1", 10); !errors.Is(err, client.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	faults.Clear()
	wantBalance(t, other, "bank/0", 80)

	wantResult(t, other, "second", "bank/0", "bank/1", 10, paid)
	wantBalance(t, other, "bank/0", 80)
}

// A delayed attempt at a declined request arrives after the account has received the money.
func TestDeclinedTransferIsNotPaidLater(t *testing.T) {
	c, _ := startMember(t)
	wantResult(t, c, "order", "bank/0", "bank/1", 150, declined)
	wantResult(t, c, "deposit", "bank/2", "bank/0", 100, paid)

	wantResult(t, c, "order", "bank/0", "bank/1", 150, declined)
	wantBalance(t, c, "bank/0", 200)

	wantResult(t, c, "new order", "bank/0", "bank/1", 150, paid)
	wantBalance(t, c, "bank/0", 50)
	wantBalance(t, c, "bank/1", 250)
}

func TestConcurrentAttemptsPayOnce(t *testing.T) {
	c, _ := startMember(t)
	var attempts sync.WaitGroup
	for i := range 150 {
		attempts.Go(func() { wantResult(t, c, fmt.Sprint("order-", i%50), "bank/0", "bank/1", 1, paid) })
	}
	attempts.Wait()
	wantBalance(t, c, "bank/0", openingBalance-50)
}
