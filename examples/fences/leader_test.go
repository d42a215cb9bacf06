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

func TestChargeFees(t *testing.T) {
	db := bank(t, "pgx", servers.Postgres(t))
	_, err := db.Exec("ALTER TABLE accounts ADD fees_due INTEGER NOT NULL DEFAULT 3")
	require.NoError(t, err)
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	fence, err := openFence(t.Context(), c, db, sqlfence.PostgreSQL)
	require.NoError(t, err)
	require.NoError(t, fence.Protect(t.Context(), db, sqlfence.Protection{Table: "accounts", Guard: "billing"})) // refuses all other writes

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- chargeFees(ctx, c, fence, db) }()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the fees are charged", func() bool {
		var balance, due int
		require.NoError(t, db.QueryRow("SELECT balance, fees_due FROM accounts WHERE id = 42").Scan(&balance, &due))
		return balance == 97 && due == 0
	})
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
