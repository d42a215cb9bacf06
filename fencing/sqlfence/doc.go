// Package sqlfence fences data in PostgreSQL, MariaDB, MySQL and SQLite: a holder that has
// been overtaken can neither read nor write it.
//
//	err := fence.Do(ctx, db, "accounts/42", func(tx *sql.Tx) error {
//		… read and write through tx …
//	})
//
// [Fence.Do] and [DoPgx] own their transaction. In one that you are handed, call [Fence.Advance]
// or [AdvancePgx] first. [Fence.Protect] makes a table refuse updates and deletes that do
// neither. The package imports no driver.
//
// # How it works
//
// The fence is a function in the database, installed by [Fence.Install] or "fencelock sql". The
// schema directory contains its source and contract, and docs/guides/sql.md describes its settings and
// maintenance. This package calls that function, as the clients in other languages do.
//
// A table has one row for each guard, with the highest token that was admitted:
//
//	BEGIN
//	token := mine, or an error if the row's is higher     locks the row until
//	read and write whatever the guard protects            the transaction ends
//	COMMIT                                                fence and data change together
//
// The row lock makes the check and the write one atomic step: between the call and the
// commit, no other holder, older or newer, gets past it. Transactions with the same guard
// run one after the other.
//
// # Reads that are rolled back
//
// A rollback undoes the raising of the fence, but the holder still knows what it has read. If an
// older holder now writes, the newer holder's next transaction would overwrite that write. So each
// pass returns a receipt, whose prefix identifies the last pass with a lower token. As long as no
// older holder gets in, all passes with one token get the same prefix. Each pass sends the holder's
// earlier receipts to the database, which refuses the holder if the prefixes differ.
//
// Receipts are kept in memory, for at least the last 50,000 holders. They do not help if a
// holder's requests reach several processes. So [Fence.Do] also raises the fence again after
// a rollback, if it can within three seconds.
//
// # Lost commits
//
// A receipt ends with the number of its pass. Once [Fence.Do] has committed, the holder presents that receipt
// as committed. If a later pass gets a different prefix, or a number that is not higher, the database has
// reverted to an earlier state, as in a failover or a restore, and the holder gets [fencing.ErrFenceLost].
//
// This check does not cover a transaction whose commit was uncertain, or one that you committed
// yourself after [Fence.Advance]. It also misses a loss if passes with the same token, from another
// process or already in flight, restore the count before the holder's next pass.
//
// # The fence comes first
//
// If B reads first, and A commits before B passes the fence, then B's data does not
// include A's update:
//
//	MariaDB, REPEATABLE READ (its default) B fails with ErrRestart
//	READ COMMITTED, any database           A's update is lost, unless B reads again
//	PostgreSQL, above READ COMMITTED       B fails with ErrRestart
//	SQLite                                 B fails with SQLITE_BUSY
//
// [Fence.Do] takes care of this. With [Fence.Advance], you have to.
//
// # Commits that fail
//
// Only these answers to a commit prove that nothing was written:
//
//   - a serialization failure or a deadlock (SQLSTATE 40001, 40P01);
//   - a deferred constraint that does not hold (40002, class 23), or a deferred trigger that raises
//     an exception (class P0);
//   - pgx's report that PostgreSQL has rolled back, because a statement had failed before.
//
// [Fence.Do] reports every other error of its commit as [fencing.ErrUncertain]. That includes the errors of
// PgBouncer and other proxies, a server that shuts down or cancels the commit, and all errors of drivers that
// have no method SQLState. After [Fence.Advance], the commit is yours: treat its errors in the same way.
//
// # Stopped and disconnected holders
//
// A transaction holds its fence until it ends, even if its process is stopped or its network is
// down. After waiting for a second, a newer holder uses its own privileges to terminate the
// sessions that hold the fence with lower tokens. A session with the same token is never
// terminated, so a holder whose connection was cut must wait until the server drops the old
// session. SQLite's lock belongs to the stopped process, and no other process can release it: kill
// the process.
//
// # Tokens that were never issued
//
// Without Config.Verify, a number that no lock service has issued is admitted like any
// other, and then locks out every later holder. [Fence.Repair] fixes that.
//
// # Removing rows
//
// The age of a row does not tell whether an older holder is left: a stopped process can
// wake up at any time. So [Fence.Prune] first raises the floor of a prefix, and only then
// deletes the rows below it. A guard without a row refuses tokens below its floor. A
// transaction that creates a row reads the floor afterwards, so it cannot miss both.
//
// # Writes that forget the fence
//
// [Fence.Protect] adds triggers to a table that refuse updates and deletes which have not
// passed the fence. They admit most inserts, and then refuse a holder that could
// overwrite one; schema/README.md explains how. In PostgreSQL, a migration gets past the triggers with
// SELECT fencelock.bypass(); see [Grant].
//
// Triggers cannot refuse TRUNCATE, nor the following; restrict them by privileges:
//
//   - PostgreSQL: the table's owner can disable its triggers; a superuser can set
//     session_replication_role, and logical replication does so when it applies changes;
//     tables that inherit from this one later; anyone who can write to the table of
//     fences can pose as a holder.
//   - MariaDB and MySQL: a cascading foreign key that is added after Protect, since it
//     changes rows of this table without running triggers.
//   - SQLite: anyone who can write the file can drop the triggers. Every connection that
//     writes to the table needs PRAGMA recursive_triggers, and is refused without it.
//
// # Limitations
//
// A fence is as durable as its database. A restored backup, or a replica that takes over without
// the last commits, has fences as old as its data, and none for newer guards. With Config.Verify, a
// holder that has been overtaken since then is still refused, unless the fence has reverted to that
// holder's own token. Without Verify, it is admitted until the current holder comes back. So after
// a failover or a restore, before you let clients in, call [Fence.Prune] with the lock cluster's
// revision, which "fencelock status" shows, and then have the holders take their locks again.
package sqlfence
