package admin

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestSQLPrintsSchemaAndTriggers(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint)
	db, err := sql.Open("sqlite", ":memory:?_pragma=recursive_triggers(1)")
	require.NoError(t, err)
	defer db.Close()
	db.SetMaxOpenConns(1)
	printed := c.Run("sql", "sqlite", "--protect", "accounts", "--guard", "accounts/", "--column", "id",
		"--only", "balance,limit").Want(t, app.ExitOK).Stdout
	_, err = db.Exec(`CREATE TABLE accounts (id INT, balance INT, "limit" INT, note TEXT); INSERT INTO accounts (id) VALUES (43);` +
		printed + printed + `UPDATE accounts SET note = 'free'`)
	require.NoError(t, err)
	if _, err := db.Exec(`UPDATE accounts SET "limit" = 1`); err == nil {
		t.Error("a write without the fence was admitted")
	}
	_, err = db.Exec("BEGIN; INSERT INTO fencelock_pass VALUES ('accounts/43', 1, '', 1); DELETE FROM accounts; ROLLBACK")
	require.NoError(t, err)

	var mysql script
	require.NoError(t, json.Unmarshal([]byte(c.Run("sql", "mysql", "-o", "json").Want(t, app.ExitOK).Stdout), &mysql))
	c.Run("sql", "mysql").Prints(t, "DELIMITER $$\n\n"+strings.Join(mysql.Statements, "$$\n\n")+"$$\n\nDELIMITER ;\n")

	c.Run("sql", "mysql", "--grant", "app").Want(t, app.ExitUsage, "PostgreSQL")
	c.Run("sql", "postgresql", "--grant", "a'b").Want(t, app.ExitUsage, "quote")
	c.Run("sql", "postgresql", "--grant", "PUBLIC").Want(t, app.ExitUsage, "anybody")
	c.Run("sql", "postgresql", "--schema", "a.b").Want(t, app.ExitUsage, "lowercase")
	c.Run("sql", "oracle").Want(t, app.ExitUsage, "postgresql")
	c.Run("sql", "sqlite", "--guard", "a").Want(t, app.ExitUsage, "--protect TABLE")
	c.Run("sql", "sqlite", "--only", "a").Want(t, app.ExitUsage, "--protect TABLE")
	c.Run("sql", "sqlite", "--grant-bypass", "app").Want(t, app.ExitUsage, "PostgreSQL")
	c.Run("sql", "sqlite", "--protect", "a").Want(t, app.ExitUsage, "--guard")
}

func TestSQLPrunesUpToTheOldestLiveToken(t *testing.T) {
	endpoints := clustertest.Start(t, 1).Endpoints()
	c, locks := clitest.At(endpoints...), clitest.NewClient(t, endpoints)
	older, newer := clitest.Lock(t, locks, "z"), clitest.Lock(t, locks, "a")
	c.Run("sql", "postgresql", "--prune", "").Prints(t, fmt.Sprintf("SELECT fencelock.prune('', %v);\n", older.Token()))
	c.Run("sql", "postgresql", "--prune", "z", "--schema", "app").Prints(t, fmt.Sprintf("SELECT \"app\".fencelock_prune('z', %v);\n", older.Token()))
	c.Run("sql", "postgresql", "--prune", "of-another-cluster/").Want(t, app.ExitFailure, "--allow-empty")
	c.Run("sql", "postgresql", "--prune").Want(t, app.ExitUsage, "--prune")
	require.NoError(t, older.Unlock(t.Context()))
	c.Run("sql", "postgresql", "--prune", "").Prints(t, fmt.Sprintf("SELECT fencelock.prune('', %v);\n", newer.Token()))
	require.NoError(t, newer.Unlock(t.Context()))

	floor, err := locks.OldestToken(t.Context())
	require.NoError(t, err)
	c.Run("sql", "postgresql", "--prune", "").Want(t, app.ExitFailure, "--allow-empty")
	c.Run("sql", "postgresql", "--prune", "", "--allow-empty").Want(t, app.ExitOK)
	if next := clitest.Lock(t, locks, "a").Token(); floor <= newer.Token() || floor > next {
		t.Errorf("without locks: got %v, want more than %v and at most %v", floor, newer.Token(), next)
	}
}
