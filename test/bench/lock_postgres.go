package main

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
)

// startPostgres starts a secured PostgreSQL with a table for the records.
func startPostgres(ctx context.Context, s *deployment) {
	startSecuredPostgres(ctx, s)
	administer(ctx, "pgx", s.endpoints[0], "CREATE TABLE record (name text PRIMARY KEY, document text)")
}

// connectPostgres uses PostgreSQL's advisory locks. Each client has its own session, which also
// reads and writes the records.
func connectPostgres(ctx context.Context, to target) (conn, error) {
	db := must(sql.Open("pgx", to.endpoints[0]))
	session, err := db.Conn(ctx)
	if err != nil {
		db.Close()
		return conn{}, err
	}

	execute := func(ctx context.Context, statement string, args ...any) error {
		_, err := session.ExecContext(ctx, statement, args...)
		return err
	}
	lock := func(ctx context.Context, name string) (traffic.Lock, error) {
		const hash = "(hashtextextended($1, 0))"
		unlock := func(ctx context.Context) error { return execute(ctx, "SELECT pg_advisory_unlock"+hash, name) }
		return traffic.Lock{Unlock: unlock, Record: traffic.Record{
			Load: func(ctx context.Context) (text []byte, err error) {
				err = session.QueryRowContext(ctx, "SELECT (SELECT document FROM record WHERE name = $1)", name).Scan(&text)
				return text, err
			},
			Save: func(ctx context.Context, text []byte) error {
				err := execute(ctx, "INSERT INTO record VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET document = $2", name, string(text))
				if err != nil {
					err = fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
				}
				return err
			},
		}}, execute(ctx, "SELECT pg_advisory_lock"+hash, name)
	}

	return conn{lock: lock, close: func() { session.Close(); db.Close() }}, nil
}
