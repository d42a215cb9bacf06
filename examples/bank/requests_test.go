package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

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

// A transfer is applied, but its caller gives up before the answer comes. Another process retries it.
func TestRetryAfterAnUnknownOutcome(t *testing.T) {
	other, endpoints := startMember(t)
	faults := &grpcfault.Injector{}
	c, err := client.New(client.Config{Endpoints: endpoints, DialOptions: faults.DialOptions()})
	require.NoError(t, err)
	defer c.Close()
	defer faults.Clear()
	require.NoError(t, transfer(t.Context(), c, newRequestID(), "bank/0", "bank/1", 10))

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	faults.Set(grpcfault.All, grpcfault.Puts("fencelock/kv/bank/0/@/balance"), func(r grpcfault.Request) error {
		defer giveUp()
		return grpcfault.LoseAnswer(r)
	})

	id := newRequestID()
	if err := transfer(ctx, c, id, "bank/0", "bank/1", 10); !errors.Is(err, client.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	faults.Clear()
	wantBalance(t, other, "bank/0", 80)

	require.NoError(t, transfer(t.Context(), other, id, "bank/0", "bank/1", 10))
	wantBalance(t, other, "bank/0", 80)
}

// An account has paid every five seconds for twenty minutes, and all those requests are retried.
func TestRequestsStayBounded(t *testing.T) {
	c, _ := startMember(t)
	now := time.Now().Unix()/10*10 - 5
	var ids []string
	for age := int64(1195); age >= 0; age -= 5 {
		id := fmt.Sprintf("%d-x", now-age)
		ids = append(ids, id)
		require.NoError(t, transfer(t.Context(), c, id, "bank/0", "bank/1", 1))
		require.NoError(t, transfer(t.Context(), c, id, "bank/1", "bank/0", 1))
	}

	records, err := c.PeekList(t.Context(), "bank/0", "requests/")
	if err != nil || len(records) != 60 {
		t.Fatalf("got %d records of requests and %v, want 60", len(records), err)
	}
	if got := string(records[0].Value); len(got) != len("123456789 1234567890-x 1234567895-x") {
		t.Errorf("got the record %q, want a period and its two IDs", got)
	}

	for i, id := range ids {
		want := errTooOld
		if inLastTenMinutes := i >= len(ids)/2; inLastTenMinutes {
			want = nil
		}
		if err := transfer(t.Context(), c, id, "bank/0", "bank/1", 1); !errors.Is(err, want) {
			t.Errorf("a retry of transfer %d: got %v, want %v", i, err, want)
		}
	}

	for _, id := range []string{"", "x", fmt.Sprint(now, "-two words"), fmt.Sprint(now+3600, "-x")} {
		if err := transfer(t.Context(), c, id, "bank/0", "bank/1", 1); err == nil || errors.Is(err, errTooOld) {
			t.Errorf("the ID %q: got %v, want it to be invalid", id, err)
		}
	}
	wantBalance(t, c, "bank/0", openingBalance)
}

// The requests of a burst are not served in the order of their IDs.
func TestBurstFromOneAccount(t *testing.T) {
	c, _ := startMember(t)
	var payments sync.WaitGroup
	for range 150 {
		payments.Go(func() {
			if err := transfer(t.Context(), c, newRequestID(), "bank/0", "bank/1", 0); err != nil {
				t.Error(err)
			}
		})
	}
	payments.Wait()
}
