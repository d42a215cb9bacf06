package fences

import (
	"context"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

func TestChargeFees(t *testing.T) {
	db := bank(t, "pgx", servers.Postgres(t))
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	fence, err := openFence(t.Context(), c, db, sqlfence.PostgreSQL)
	require.NoError(t, err)
	require.NoError(t, fence.Protect(t.Context(), db, sqlfence.Protection{Table: "accounts", Guard: "billing"})) // refuses all other writes
	balance := func() (n int) {
		require.NoError(t, db.QueryRow("SELECT balance FROM accounts WHERE id = 42").Scan(&n))
		return n
	}
	before := balance()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	due := make(chan int)
	go func() {
		due <- 42
		due <- 0 // the leader takes this one when it has charged the first
		cancel()
	}()
	if err := chargeFees(ctx, c, fence, db, due); !errors.Is(err, context.Canceled) || balance() != before-1 {
		t.Errorf("got %v and a balance of %d, want %v and %d", err, balance(), context.Canceled, before-1)
	}
}
