package main

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"github.com/google/uuid"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func newID() uuid.UUID { return uuid.Must(uuid.NewV7()) }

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
	require.NoError(t, transfer(t.Context(), c, newID(), "bank/0", "bank/1", 10))

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	faults.Set(grpcfault.All, grpcfault.Puts("fencelock/kv/bank/0/@/balance"), func(r grpcfault.Request) error {
		defer giveUp()
		return grpcfault.LoseAnswer(r)
	})

	id := newID()
	if err := transfer(ctx, c, id, "bank/0", "bank/1", 10); !errors.Is(err, client.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	faults.Clear()
	wantBalance(t, other, "bank/0", 80)

	require.NoError(t, transfer(t.Context(), other, id, "bank/0", "bank/1", 10))
	wantBalance(t, other, "bank/0", 80)
}

func TestRequestsStayBounded(t *testing.T) {
	c, _ := startMember(t)
	var ids []uuid.UUID
	for range 270 {
		ids = append(ids, newID())
	}
	ids[0], ids[1] = ids[1], ids[0] // requests need not arrive in order

	for _, id := range ids {
		require.NoError(t, transfer(t.Context(), c, id, "bank/0", "bank/1", 1))
		require.NoError(t, transfer(t.Context(), c, newID(), "bank/1", "bank/0", 1))
	}

	records, err := c.PeekList(t.Context(), "bank/0", "")
	if err != nil || len(records) != 2 || len(records[1].Value) > 37*keptRequests {
		t.Errorf("got %d records and %v, want the balance and %d IDs", len(records), err, keptRequests)
	}

	for i, id := range ids {
		want := errTooOld
		if newer := len(ids) - 1 - i; newer < keptRequests {
			want = nil
		}
		if err := transfer(t.Context(), c, id, "bank/0", "bank/1", 1); !errors.Is(err, want) {
			t.Errorf("a retry of transfer %d: got %v, want %v", i, err, want)
		}
	}

	random, future := uuid.New(), uuid.MustParse("0fffffff-ffff-7fff-bfff-ffffffffffff")
	for _, id := range []uuid.UUID{random, future} {
		if err := transfer(t.Context(), c, id, "bank/0", "bank/1", 1); !errors.Is(err, errBadID) {
			t.Errorf("the ID %s: got %v, want %v", id, err, errBadID)
		}
	}
	wantBalance(t, c, "bank/0", openingBalance)
}
