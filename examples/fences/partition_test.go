package fences

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

func TestPayInterest(t *testing.T) {
	db := bank(t, "pgx", servers.Postgres(t))
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	fence, err := openFence(t.Context(), c, db, sqlfence.PostgreSQL)
	require.NoError(t, err)
	protection := sqlfence.Protection{Table: "accounts", Guard: "interest/2"} // account 42 is in this partition
	require.NoError(t, fence.Protect(t.Context(), db, protection))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- payInterest(ctx, c, fence, db) }()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the interest is paid", func() bool {
		var balance int
		require.NoError(t, db.QueryRow("SELECT balance FROM accounts WHERE id = 42").Scan(&balance))
		return balance > 100
	})
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
