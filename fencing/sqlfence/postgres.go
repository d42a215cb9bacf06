package sqlfence

import "strconv"

// postgresStatements returns the SQL for PostgreSQL. The collation "C" compares bytes,
// and an upgrade of the C library cannot change its order under the index. The column
// xact has the ID of the transaction that advanced the fence last, for Protect. It has
// all 64 bits, so it never repeats.
//
// The two advisory locks exclude nobody. Each has the guard's hash and one half of the
// token as its key. They show other sessions who is at the fence, which the row itself
// does not before the commit.
//
// The upsert updates the row even if the token is equal. Under REPEATABLE READ, this is
// what makes the next holder fail to serialize if it has read before it advanced.
func postgresStatements(table string, patience int) statements {
	guard := `hashtext('` + table + `'::regclass::oid::text || $1::text)`
	insert := `INSERT INTO ` + table + ` AS fence (guard, token, xact)
SELECT $1::text, $2::bigint, CASE WHEN pg_try_advisory_xact_lock_shared(` + guard + `, $2::bigint::bit(32)::int)
	= pg_try_advisory_xact_lock_shared(~` + guard + `, ($2::bigint >> 32)::int) IS NOT NULL THEN pg_current_xact_id() END`
	const raise = `
ON CONFLICT (guard) DO UPDATE SET token = excluded.token, xact = excluded.xact
WHERE fence.token <= excluded.token`
	highest := `SELECT token FROM ` + table + ` WHERE guard = $1`
	return statements{
		Statements: Statements{
			Schema: `CREATE TABLE IF NOT EXISTS ` + table + ` (
	guard text COLLATE "C" PRIMARY KEY,
	token bigint NOT NULL CHECK (token > 0),
	xact xid8 NOT NULL
)`,
			Advance: insert + raise,
			Highest: highest,
		},
		glance: highest,
		// The statement sets lock_timeout for itself and restores it, to save two round trips.
		marking: `WITH saved AS MATERIALIZED (SELECT current_setting('lock_timeout') AS timeout)
` + insert + `
FROM saved WHERE set_config('lock_timeout', '` + strconv.Itoa(patience) + `s', true) IS NOT NULL` + raise + `
RETURNING set_config('lock_timeout', (SELECT timeout FROM saved), true)`,
		evict: `SELECT count(pg_terminate_backend(pid)) FROM pg_locks low JOIN pg_locks high USING (pid, locktype, objsubid, database)
WHERE locktype = 'advisory' AND objsubid = 2 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
AND low.classid = ` + guard + `::oid AND high.classid = (~` + guard + `)::oid
AND (high.objid::bigint << 32 | low.objid::bigint) < $2::bigint`,
		repair: `UPDATE ` + table + ` SET token = $1 WHERE guard = $2 AND token = $3`,
		// The key is an arbitrary constant, the same in every client.
		turn: `SELECT pg_advisory_xact_lock(7310575183467340652)`,
	}
}
