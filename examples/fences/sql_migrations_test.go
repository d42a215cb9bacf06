package fences

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pressly/goose/v3"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// newProject returns a copy of this directory in which the guide's command has written the fence's migration.
func newProject(t *testing.T) (dir string) {
	dir = t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(".")))
	command := docpage.Read(t, "../../docs/guides/go-sql.md").Blocks(t, "Install the fence with goose", 1)[0]
	require.NoError(t, shell(t, dir, command))
	return dir
}

func TestGooseInstallsTheFence(t *testing.T) {
	db := connect(t, "pgx", servers.Postgres(t))
	db.SetMaxOpenConns(1) // so that a bypass which outlasted its migration would be noticed
	provider, err := goose.NewProvider(goose.DialectPostgres, db, os.DirFS(filepath.Join(newProject(t), "migrations")))
	require.NoError(t, err)

	_, err = provider.Up(t.Context())
	require.NoError(t, err)

	wantProtected(t, sqlfence.PostgreSQL, db)
	wantBalance(t, db, 42, 100*100-10)
}

func TestGooseInstallsTheFenceFromGo(t *testing.T) {
	for dialect, c := range map[sqlfence.Dialect]struct {
		goose goose.Dialect
		dsn   string
	}{
		sqlfence.MySQL:  {goose.DialectMySQL, servers.MariaDB(t)},
		sqlfence.SQLite: {goose.DialectSQLite3, "file:" + filepath.Join(t.TempDir(), "bank.db?_pragma=recursive_triggers(1)")},
	} {
		t.Run(string(dialect), func(t *testing.T) {
			db := connect(t, string(dialect), c.dsn)
			install := goose.NewGoMigration(2, &goose.GoFunc{RunDB: func(ctx context.Context, db *sql.DB) error {
				_, err := openFence(ctx, nil, db, dialect) // verifies no token, and so needs no client
				return err
			}}, nil)
			provider, err := goose.NewProvider(c.goose, db, os.DirFS("migrations"), goose.WithGoMigrations(install))
			require.NoError(t, err)

			_, err = provider.UpTo(t.Context(), 2)
			require.NoError(t, err)

			wantProtected(t, dialect, db)
		})
	}
}

// wantProtected checks that a withdrawal is refused without the fence, and succeeds behind it.
func wantProtected(t *testing.T, dialect sqlfence.Dialect, db *sql.DB) {
	t.Helper()
	if _, err := db.Exec(debit); err == nil || !strings.Contains(err.Error(), "fencelock") {
		t.Errorf("without the fence: got %v, want the table's refusal", err)
	}

	fence, err := sqlfence.New(sqlfence.Config{Dialect: dialect})
	require.NoError(t, err)
	require.NoError(t, fence.Do(holding(t, 33), db, "accounts/42", func(tx *sql.Tx) error {
		_, err := tx.Exec(debit)
		return err
	}))
}
