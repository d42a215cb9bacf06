package fences

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The leader starts during the slow call of chargeFee. The table is not protected, so only the lock keeps them apart.
func TestLeaderWaitsForTheAccountsLock(t *testing.T) {
	g := followGuides(t)
	require.NoError(t, g.fence.Unprotect(t.Context(), g.db, "accounts"))
	g.exec(t, "UPDATE accounts SET fees_due = 5")
	other, err := client.New(client.Config{Endpoints: []string{g.endpoint}})
	require.NoError(t, err)
	defer other.Close()

	require.NoError(t, chargeFee(t.Context(), other, g.fence, g.db, func(int) int {
		g.startRecipe(t, chargeFees)
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the leader waits or writes", func() bool {
			info, err := other.Inspect(t.Context(), "accounts/42")
			require.NoError(t, err)
			return len(info.Waiters) > 0 || g.hasAccount(t, "fees_due = 0")
		})
		return 10
	}))

	g.awaitAccount(t, "fees_due = 0")
	wantBalance(t, g.db, 42, 85)
}

func TestLeaderGoesOnAfterABusyAccount(t *testing.T) {
	g := followGuides(t)
	g.exec(t, "INSERT INTO accounts (id, balance, fees_due) VALUES (1, 100, 5)")
	g.exec(t, "UPDATE accounts SET fees_due = 5 WHERE id = 42") // which PostgreSQL now finds after the busy account
	operator := require.Must(client.New(client.Config{Endpoints: []string{g.endpoint}}))(t)
	defer operator.Close()
	require.Must(operator.Lock(t.Context(), "accounts/1"))(t)

	g.startRecipe(t, chargeFees)

	g.awaitAccount(t, "fees_due = 0")
	wantBalance(t, g.db, 1, 100)
}

func TestLeaderGoesOnAfterABadAccount(t *testing.T) {
	g := followGuides(t)
	g.exec(t, "ALTER TABLE accounts ADD CHECK (balance >= 0)")
	g.exec(t, "INSERT INTO accounts (id, balance, fees_due) VALUES (1, 0, 5)")
	g.exec(t, "UPDATE accounts SET fees_due = 5 WHERE id = 42") // which PostgreSQL now finds after the empty account

	g.startRecipe(t, chargeFees)

	g.awaitAccount(t, "fees_due = 0")
	wantBalance(t, g.db, 42, 95)
}
