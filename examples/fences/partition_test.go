package fences

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// Two workers have the partition in turn. Account 42 is owed one day's interest, and account 50 shows that each has run.
func TestPayInterest(t *testing.T) {
	noon := fmt.Sprintf("UTC%+d", time.Now().UTC().Hour()-12) // in this zone, no new day begins during the test
	db := bank(t, "pgx", servers.Postgres(t)+"&timezone="+url.QueryEscape(noon))
	_, err := db.Exec(`ALTER TABLE accounts ADD paid_until DATE NOT NULL DEFAULT CURRENT_DATE - 1;
		INSERT INTO accounts VALUES (50, 0, CURRENT_DATE - 100)`)
	require.NoError(t, err)
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	fence, err := openFence(t.Context(), c, db, sqlfence.PostgreSQL)
	require.NoError(t, err)
	protection := sqlfence.Protection{Table: "accounts", Guard: "interest/@partition-2"} // both accounts are in this partition
	require.NoError(t, fence.Protect(t.Context(), db, protection))

	balance := func(account int) (n int) {
		require.NoError(t, db.QueryRow("SELECT balance FROM accounts WHERE id = $1", account).Scan(&n))
		return n
	}
	for range 2 {
		before := balance(50)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- payInterest(ctx, c, fence, db) }()
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the interest is paid", func() bool { return balance(50) > before })
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want %v", err, context.Canceled)
		}
	}
	if got := balance(42); got != 101 {
		t.Errorf("got a balance of %d after a handover, want 101", got)
	}
}
