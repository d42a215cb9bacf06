package io.github.fencelock.jdbc;

import io.github.fencelock.CheckedConsumer;
import io.github.fencelock.CheckedFunction;
import io.github.fencelock.FenceLostException;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/**
 * The fence in one database, which refuses a holder once a newer one has passed. It needs no cluster, and is
 * thread-safe.
 *
 * <pre>{@code
 * SqlFence fence = SqlFence.of(dataSource);
 * fencelock.withLock("accounts/42", Duration.ofSeconds(10), lock ->
 *         fence.transaction(lock, connection -> withdraw(connection, 42, 10)));
 * }</pre>
 */
public class SqlFence {
    private final FencedDatabase database;

    private SqlFence(FencedDatabase database) {
        this.database = database;
    }

    /**
     * Returns the fence of a database, without connecting to it. In PostgreSQL, it is in the schema that the
     * environment variable {@code FENCELOCK_SQL_SCHEMA} names, or else in {@code fencelock}.
     *
     * @param source a pool or another source of connections that nobody else is using; one that is already in
     *     a transaction causes a {@link UsageException}
     */
    public static SqlFence of(DataSource source) {
        return new SqlFence(FencedDatabase.of(source, null));
    }

    /**
     * Returns a fence that was installed with {@code --schema}.
     *
     * @param schema the fence's schema in PostgreSQL; MariaDB and MySQL use the connection's database
     */
    public static SqlFence of(DataSource source, String schema) {
        return new SqlFence(FencedDatabase.of(source, schema));
    }

    /**
     * Begins a transaction, passes the fence, runs the work at most once, and commits. After any exception except
     * {@link UncertainException}, nothing was written, provided that the work does not commit by itself.
     *
     * <p>If the work throws, the transaction is rolled back and the fence is raised in another one, so that what the
     * work has read remains valid. If an older holder got in between, {@link StaleException} replaces the work's
     * exception. That attempt ends after three seconds at a busy fence.
     *
     * <p>A holder's transactions take turns. One that is nested in another, or has waited ten seconds for another, is
     * refused.
     *
     * <p>The connection and its statements work only until the work ends. The call then waits for any statement that
     * another thread has begun, and refuses later ones. If the work calls {@code commit()}, {@code rollback()} or
     * {@code setAutoCommit(true)}, the call fails and nothing is written. Savepoints work as usual, and {@code close()}
     * does nothing. To reach a class of the driver, call {@code unwrap}, and do not keep its result beyond the work.
     *
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @param work must not send {@code COMMIT} or {@code ROLLBACK} as SQL, or run DDL in MariaDB or MySQL
     * @throws StaleException if a newer holder has passed the fence, or the lock has ended
     * @throws FenceLostException if the database has lost an earlier transaction of this holder
     * @throws UnavailableException if the fence has stayed busy for a minute
     * @throws UsageException if the fence is not installed, or is used wrongly
     * @throws IllegalStateException if the work returns something lazy, as in {@code Fencelock.withLock}; it is rolled back
     * @throws UncertainException if the answer to the commit was lost, or a statement of the work has ended the transaction
     * @throws SQLException if the database fails, or has evicted this holder for one that has yet to commit
     */
    public <T extends @Nullable Object> T transaction(
            TokenHolder holder, CheckedFunction<Connection, T, SQLException> work) throws SQLException {
        return transaction(List.of(holder), work);
    }

    /** Like {@link #transaction(TokenHolder, CheckedFunction)} behind the fences of several locks, given in any order. */
    public <T extends @Nullable Object> T transaction(
            Collection<? extends TokenHolder> holders, CheckedFunction<Connection, T, SQLException> work)
            throws SQLException {
        return database.transaction(holders, work);
    }

    /** Like {@link #transaction(TokenHolder, CheckedFunction)}, for work without a result. */
    public void runTransaction(TokenHolder holder, CheckedConsumer<Connection, SQLException> work) throws SQLException {
        runTransaction(List.of(holder), work);
    }

    /** Like {@link #transaction(Collection, CheckedFunction)}, for work without a result. */
    public void runTransaction(
            Collection<? extends TokenHolder> holders, CheckedConsumer<Connection, SQLException> work)
            throws SQLException {
        transaction(holders, connection -> {
            work.accept(connection);
            return null;
        });
    }

    /**
     * Draws a token for the holder of a lock that has none, such as ShedLock's or Redisson's. Call it after taking that
     * lock and before the first read. When it returns, the fence refuses all earlier holders.
     *
     * @throws UsageException if the fence is not installed, or the lock has moved to the tokens of a cluster
     * @throws UnavailableException if the fence has stayed busy; it is safe to call again
     * @throws SQLException if the database fails; it is safe to call again
     */
    public TokenHolder nextToken(String name) throws SQLException {
        return database.nextToken(name);
    }
}
