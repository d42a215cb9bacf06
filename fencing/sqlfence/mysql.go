package sqlfence

// These statements change the session's settings for one Do, and restore them.
const (
	mysqlPrepare     = `SET @fencelock_autocommit = @@autocommit, @fencelock_wait = @@innodb_lock_wait_timeout, autocommit = 0, innodb_lock_wait_timeout = %d`
	mysqlRestoreWait = `SET innodb_lock_wait_timeout = @fencelock_wait`
	mysqlRestore     = mysqlRestoreWait + `, autocommit = @fencelock_autocommit`
)

// mysqlStatements returns the SQL for MySQL and MariaDB. Guards are stored as bytes,
// because MySQL's text comparison treats "a", "A" and "a " as equal. LAST_INSERT_ID(x)
// returns x with the answer, so one round trip tells the fence's token; the number of
// affected rows would not distinguish an equal token from a stale one. VALUES() is
// deprecated in MySQL, but the only form that MariaDB supports.
//
// The upsert locks the row whatever its result, and does not read a snapshot: a
// transaction that begins with it takes its snapshot after it has the lock.
func mysqlStatements(table string) statements {
	const higher = `token = LAST_INSERT_ID(GREATEST(token, VALUES(token)))`
	highest := `SELECT token FROM ` + table + ` WHERE guard = ?`
	return statements{
		Statements: Statements{
			Schema: `CREATE TABLE IF NOT EXISTS ` + table + ` (
	guard VARBINARY(255) NOT NULL PRIMARY KEY,
	token BIGINT NOT NULL CHECK (token > 0),
	writer BIGINT UNSIGNED NOT NULL DEFAULT 0
) ENGINE = InnoDB`,
			Advance: `INSERT INTO ` + table + ` (guard, token) VALUES (?, LAST_INSERT_ID(?))
ON DUPLICATE KEY UPDATE writer = 0, ` + higher,
			Highest: highest + ` FOR UPDATE`,
		},
		glance: highest,
		// Assignments run from left to right, so writer still sees the old token. A
		// transaction that was refused also holds the row until it is rolled back; its
		// mark has the highest bit set.
		marking: `INSERT INTO ` + table + ` (guard, token, writer) VALUES (?, LAST_INSERT_ID(?), CONNECTION_ID())
ON DUPLICATE KEY UPDATE writer = VALUES(writer) | IF(VALUES(token) < token, 1 << 63, 0), ` + higher,
		unmark:    `UPDATE ` + table + ` SET writer = 0 WHERE guard = ? AND writer = CONNECTION_ID() AND @@autocommit = 0`,
		evict:     `SELECT writer & ~(1 << 63) FROM ` + table + ` WHERE guard = ? AND writer > 0 AND (token < ? OR writer >> 63)`,
		kill:      `KILL %d`,
		repair:    `UPDATE ` + table + ` SET token = ? WHERE guard = ? AND token = ?`,
		fenceIsID: true,
		literals:  true,
	}
}
