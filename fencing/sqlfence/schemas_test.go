package sqlfence_test

import (
	"context"
	"database/sql"
	"net/url"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/test/require"
	"github.com/fencelock/fencelock/test/servers"
)

// Two migrations run the schema at once, each in a transaction.
func TestOverlappingInstallations(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	statements, err := db.dialect.Schema()
	require.NoError(t, err)
	first, second, done := db.begin(t, sql.LevelDefault), db.begin(t, sql.LevelDefault), make(chan error, 1)
	require.NoError(t, inside(statements...)(first))
	go func() { done <- inside(statements...)(second) }()
	db.awaitWaiter(t)
	require.NoError(t, first.Commit())
	require.NoError(t, <-done)
}

// Two schemas have a lock of the same name. A waiter in one does not end the session of
// a holder in the other.
func TestHoldersInOtherSchemasAreLeftAlone(t *testing.T) {
	t.Parallel()
	dsn := servers.Postgres(t)
	connect(t, sqlfence.PostgreSQL, dsn).exec(t, "CREATE SCHEMA prod", "CREATE SCHEMA staging")
	in := func(schema string) *database {
		u, err := url.Parse(dsn)
		if err != nil {
			t.Fatal(err)
		}
		q := u.Query()
		q.Set("search_path", schema)
		u.RawQuery = q.Encode()
		return connect(t, sqlfence.PostgreSQL, u.String())
	}
	prod, staging, waiting := in("prod"), in("staging"), in("staging")
	entered, release, done := make(chan struct{}), make(chan struct{}), make(chan error, 2)
	work := func(tx *sql.Tx) error {
		entered <- struct{}{}
		<-release
		_, err := tx.Exec("SELECT 1")
		return err
	}
	inProd, inStaging, second := prod.fence(t, sqlfence.Config{}), staging.fence(t, sqlfence.Config{}), waiting.fence(t, sqlfence.Config{})
	go func() { done <- inProd.Do(as(t, 5), prod, guard, work) }()
	go func() { done <- inStaging.Do(as(t, 100), staging, guard, work) }()
	<-entered
	<-entered
	ctx, cancel := context.WithTimeout(as(t, 100), 3*time.Second) // it stops waiting after one
	defer cancel()
	if err := second.Do(ctx, waiting, guard, func(*sql.Tx) error { return nil }); err == nil {
		t.Error("the second one got in beside the first")
	}
	close(release)
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}
