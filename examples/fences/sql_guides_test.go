package fences

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"gorm.io/gorm"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// shell runs commands of the guides in dir. "go run" keeps the binary in the build cache, so fencelock is linked only once.
func shell(t *testing.T, dir, script string, env ...string) error {
	top, err := filepath.Abs("../..")
	if err != nil {
		return err
	}
	const prelude = `fencelock() { go run -C "$TOP" ./cmd/fencelock "$@"; }; PATH=$PSQL_DIR:$PATH` + "\n"

	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", prelude+script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "TOP="+top, "PSQL_DIR="+filepath.Dir(servers.Psql(t)))
	cmd.Env = append(cmd.Env, env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return nil
}

// guide is what a reader has after running the commands of the Go guides: a member, and the protected account 42 with a balance of 100.
type guide struct {
	dsn      string
	endpoint string
	db       *sql.DB
	locks    *client.Client
	fence    *sqlfence.Fence
}

func followGuides(t *testing.T) guide {
	dsn := servers.Postgres(t)
	forPsql, _, _ := strings.Cut(dsn, "&") // the rest is for pgx
	commands := docpage.Read(t, "../../docs/guides/go-sql.md").Blocks(t, "Protect a row", 2)[0] +
		docpage.Read(t, "../../docs/guides/go-jobs.md").Blocks(t, "Elect a leader", 1)[0]
	require.NoError(t, shell(t, ".", commands, "DATABASE_URL="+forPsql))

	noon := fmt.Sprintf("UTC%+d", time.Now().UTC().Hour()-12) // in this zone, no new day begins during the test
	db := connect(t, "pgx", dsn+"&timezone="+url.QueryEscape(noon))

	endpoint := clustertest.Start(t, 1).Endpoint(0)
	locks, err := client.New(client.Config{Endpoints: []string{endpoint}})
	require.NoError(t, err)
	t.Cleanup(func() { locks.Close() })

	fence, err := sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL, Verify: locks.Check})
	require.NoError(t, err)
	return guide{dsn: dsn, endpoint: endpoint, db: db, locks: locks, fence: fence}
}

func (g guide) exec(t *testing.T, statements string) {
	t.Helper()
	_, err := g.db.Exec(statements)
	require.NoError(t, err)
}

// startRecipe runs a leader or a worker until stop is called or the test ends.
func (g guide) startRecipe(t *testing.T, run func(context.Context, *client.Client, *sqlfence.Fence, *sql.DB) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(ctx, g.locks, g.fence, g.db); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want %v", err, context.Canceled)
		}
	})

	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// hasAccount reports whether an account meets an SQL condition.
func (g guide) hasAccount(t *testing.T, condition string) (found bool) {
	t.Helper()
	require.NoError(t, g.db.QueryRow("SELECT EXISTS (SELECT FROM accounts WHERE "+condition+")").Scan(&found))
	return found
}

func (g guide) awaitAccount(t *testing.T, condition string) {
	t.Helper()
	require.Eventually(t, time.Minute, 20*time.Millisecond, condition, func() bool { return g.hasAccount(t, condition) })
}

func wantBalance(t *testing.T, db *sql.DB, account, want int) {
	t.Helper()
	var got int
	require.NoError(t, db.QueryRow("SELECT balance FROM accounts WHERE id = $1", account).Scan(&got))
	if got != want {
		t.Errorf("account %d: got a balance of %d, want %d", account, got, want)
	}
}

// Every SQL recipe of the Go guides changes account 42 at the same time. None is refused, and no change is lost.
func TestAllRecipesAtOnce(t *testing.T) {
	program := filepath.Join(t.TempDir(), "withdraw")
	require.NoError(t, shell(t, ".", `go build -o "$PROGRAM" ../withdraw`, "PROGRAM="+program))
	g := followGuides(t)
	g.exec(t, "ALTER TABLE accounts ADD paid_until date DEFAULT CURRENT_DATE - 1")
	g.exec(t, "UPDATE accounts SET fees_due = 5; INSERT INTO accounts VALUES (7, 0, 0, CURRENT_DATE)")

	ctx, locks, fence, db := t.Context(), g.locks, g.fence, g.db
	pool, err := pgxpool.New(ctx, g.dsn)
	require.NoError(t, err)
	defer pool.Close()
	gormDB := openGORM(t, g.dsn)
	bunDB := bun.NewDB(db, pgdialect.New())
	listener := listen(t)

	locked := func(work func(context.Context) error) func() error {
		return func() error {
			return locks.Do(ctx, "accounts/42", func(ctx context.Context, _ *client.Lock) error { return work(ctx) })
		}
	}
	endsStale := func(err error) error {
		if err != nil && strings.Contains(err.Error(), "stale") {
			return nil
		}
		return fmt.Errorf("got %v, want the refusal of the overtaken holder", err)
	}

	withdrawals := map[string]struct {
		amount int
		run    func() error
	}{
		"fee":      {10, func() error { return chargeFee(ctx, locks, fence, db, func(int) int { return 10 }) }},
		"transfer": {10, func() error { return transfer(ctx, locks, fence, db) }},
		"HTTP":     {20, func() error { return endsStale(overHTTP(ctx, locks, fence, db)) }},
		"gRPC":     {20, func() error { return endsStale(overGRPC(ctx, locks, fence, db, listener)) }},
		"pgx":      {10, locked(func(ctx context.Context) error { return withdrawWithPgx(ctx, fence, pool) })},
		"GORM":     {10, locked(func(ctx context.Context) error { return withdrawWithGORM(ctx, fence, gormDB) })},
		"bun":      {10, locked(func(ctx context.Context) error { return withdrawWithBun(ctx, fence, bunDB) })},
		"sqlc":     {10, locked(func(ctx context.Context) error { return withdrawWithSqlc(ctx, fence, db) })},
		"first program": {20, func() error {
			return shell(t, ".", `"$PROGRAM"`, "PROGRAM="+program, "DATABASE_URL="+g.dsn, "FENCELOCK_CLIENT_ENDPOINTS="+g.endpoint)
		}},
		"job": {10, func() error {
			job := recipe.Job{Name: "fees", Every: time.Hour}
			_, err := recipe.Once(ctx, locks, job, func(ctx context.Context, _ *client.Lock, _ time.Time) error {
				return withdraw(ctx, locks, fence, db)
			})
			return err
		}},
		"Advance": {10, locked(func(ctx context.Context) error {
			return withSQL(ctx, fence, db, func(tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, debit)
				return err
			})
		})},
		"AdvancePgx": {10, locked(func(ctx context.Context) error {
			return withPgx(ctx, fence, pool, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, debit)
				return err
			})
		})},
		"Advance in GORM": {10, locked(func(ctx context.Context) error {
			return withGORM(ctx, fence, gormDB, func(tx *gorm.DB) error { return tx.Exec(debit).Error })
		})},
	}

	g.startRecipe(t, chargeFees)
	g.startRecipe(t, payInterest)
	want := 100 - 5 + 1 // the fee and the interest
	var running sync.WaitGroup
	for name, withdrawal := range withdrawals {
		want -= withdrawal.amount
		running.Go(func() {
			if err := withdrawal.run(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	running.Wait()

	g.awaitAccount(t, "id = 42 AND fees_due = 0 AND paid_until = CURRENT_DATE")
	wantBalance(t, db, 42, want)
	wantBalance(t, db, 7, 10)

	// A transfer to a missing account takes no money.
	g.exec(t, "SELECT fencelock.bypass(); DELETE FROM accounts WHERE id = 7")
	if err := transfer(ctx, locks, fence, db); !errors.Is(err, sql.ErrNoRows) {
		t.Errorf("transfer to a missing account: got %v, want %v", err, sql.ErrNoRows)
	}
	wantBalance(t, db, 42, want)
}
