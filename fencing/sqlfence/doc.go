// Package sqlfence fences data in PostgreSQL, MySQL, MariaDB and SQLite: a holder that
// has been overtaken can neither read nor write it.
//
//	err := fence.Do(ctx, db, "accounts/42", func(tx *sql.Tx) error {
//		… read and write through tx …
//	})
//
// The package uses database/sql and imports no driver. If you use pgx, gorm or sqlc, run
// the SQL in [Fence.Statements].
//
// # How it works
//
// A table in the same database has one row for each guard, with the highest token that
// was admitted. A transaction begins with an upsert that either raises the token or
// refuses:
//
//	BEGIN
//	upsert: token := mine, if the row's is not higher     locks the row until
//	read and write whatever the guard protects            the transaction ends
//	COMMIT                                                fence and data change together
//
// The row lock makes the check and the write one atomic step: between the upsert and the
// commit, no other holder, older or newer, gets past it. A transaction that rolls back
// does not raise the fence. Transactions with the same guard run one after the other.
//
// # The upsert comes first
//
// The upsert must be the first statement of its transaction. If B reads first, and A
// commits before B's upsert, then B's data does not include A's update:
//
//	MySQL, REPEATABLE READ (the default)   A's update is lost even if B reads again: the
//	                                       snapshot is as old as B's first read
//	READ COMMITTED, any database           A's update is lost
//	PostgreSQL, above READ COMMITTED       B's upsert fails to serialize
//	SQLite                                 B's upsert fails with SQLITE_BUSY
//
// [Fence.Do] takes care of this. With [Fence.Advance] and the plain statements, you have
// to. In SQLite, a transaction that begins with the upsert waits for its turn as long as
// busy_timeout allows, and some drivers leave that at 0. Use WAL mode, so that readers do
// not make a commit fail.
//
// # Stopped and disconnected holders
//
// A transaction holds its fence until it ends, even if its process is stopped or its
// network is gone. A newer holder that has waited for a second in [Fence.Do] terminates
// the sessions of lower tokens at its fence, and continues. Servers allow this between
// sessions of the same database user; other users need PostgreSQL's pg_signal_backend or
// MySQL's CONNECTION_ADMIN. In these cases the newer holder has to wait until the server
// ends the session:
//
//   - It uses [Fence.Advance] or the plain statements.
//   - In MySQL, the older holder used Advance. Its session cannot be told from others.
//   - The holder's own connection was cut, and it comes back with the same token.
//
// SQLite's lock belongs to the stopped process, and no other process can release it: kill
// the process.
//
// # Tokens that were never issued
//
// Without Config.Verify, a number that no lock service has issued is admitted like any
// other, and then locks out every later holder. [Fence.Repair] fixes that. So does this
// statement in psql, with the number that is stored and the current holder's token, which
// "fencelock inspect" shows:
//
//	UPDATE fencelock_fence SET token = 1234 WHERE guard = 'accounts/42' AND token = 9223372036854775807;
//
// # Rows are never removed
//
// A guard without a row admits any token, and the age of a row does not tell whether an
// older holder is left: a stopped process can wake up at any time. A row takes about
// fifty bytes.
//
// # Writes that forget the fence
//
// [Fence.Protect] adds triggers to a table that refuse writes which have not passed the
// fence. Triggers cannot refuse the following; restrict them by privileges:
//
//   - PostgreSQL: the table's owner can disable its triggers; a superuser can set
//     session_replication_role, and logical replication does so when it applies changes;
//     TRUNCATE of a single partition; tables that inherit from this one later; anyone who
//     can write to the table of fences can pose as a holder.
//   - MySQL: TRUNCATE, which needs the DROP privilege; foreign keys added later, which
//     change rows of this table without running triggers.
//   - SQLite: anyone who can write the file can drop the triggers. Every connection that
//     writes to the table needs PRAGMA recursive_triggers, and is refused without it.
//
// # Limitations
//
// A fence is as durable as its database. A replica that takes over without the last
// commits, and a restored backup, have fences as old as their data, and none for newer
// guards. With Config.Verify, a holder that has been overtaken since then is still
// refused, unless its own token is the one that the fence has gone back to. Without
// Verify, it is admitted until the current holder comes back. So after a failover or a
// restore, before you let clients in, raise all fences to the lock cluster's revision,
// which "fencelock status" shows, and then have the holders take their locks again:
//
//	UPDATE fencelock_fence SET token = 5678 WHERE token < 5678;
package sqlfence
