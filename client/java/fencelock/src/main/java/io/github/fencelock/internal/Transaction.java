package io.github.fencelock.internal;

import io.github.fencelock.CheckedFunction;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UncertainException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import org.jspecify.annotations.Nullable;

/**
 * A transaction that has passed the fences. It owns its connection, and restores autocommit before closing it.
 *
 * <p>A pool or a tracing proxy may throw unchecked exceptions, which are treated like those of a broken connection.
 */
final class Transaction implements AutoCloseable {
    private final Connection connection;
    private final Pass pass;
    private boolean autoCommit; // as it was found
    private boolean committed;
    boolean broken; // not even a rollback was possible

    interface Step {
        void run() throws SQLException;
    }

    Transaction(Connection connection, String schema, Collection<? extends TokenHolder> holders, Retry retry)
            throws SQLException {
        this.connection = connection;
        try {
            autoCommit = connection.getAutoCommit();
            setAutoCommit(false);
            pass = Pass.open(connection, schema, holders, retry);
        } catch (Throwable e) {
            release();
            throw e;
        }
    }

    /** Runs the work, and leaves the fences. If either fails, it rolls back. */
    <T extends @Nullable Object> T run(CheckedFunction<Connection, T, SQLException> work) throws SQLException {
        try {
            T result = lend(work);
            pass.leave();
            return result;
        } catch (Throwable e) {
            if (rollBack(e) && !(e instanceof UncertainException)) {
                throw Pass.endedEarly(e);
            }
            throw e;
        }
    }

    private <T extends @Nullable Object> T lend(CheckedFunction<Connection, T, SQLException> work) throws SQLException {
        var lent = new LentConnection(connection);
        T result;
        try {
            result = LazyResults.refuse(work.apply(lent.connection()), "a fence", LazyResults.Stage.BEFORE_COMMIT);
        } finally {
            lent.takeBack();
        }

        lent.requireNoMisuse();
        return result;
    }

    /** Rolls back, and reports whether the work had ended the transaction before. */
    private boolean rollBack(Throwable failure) {
        boolean ended = false;
        try {
            ended = !isDeadlock(failure) && !pass.leaveFences();
            connection.setAutoCommit(false); // the work may have changed it
            connection.rollback();
            ended |= pass.leaveCommitted();
        } catch (Exception e) {
            // The transaction is aborted, or the connection is broken, so there is no telling.
        }
        return ended;
    }

    /** Reports whether MariaDB or MySQL has rolled everything back by itself. The work may have wrapped the error. */
    private static boolean isDeadlock(@Nullable Throwable failure) {
        return failure != null
                && (failure instanceof SQLException e && "40001".equals(e.getSQLState())
                        || isDeadlock(failure.getCause()));
    }

    void commit() throws SQLException {
        try {
            connection.commit();
        } catch (Exception e) {
            pass.commitFailed(e);
            throw e;
        }
        committed = true;
        pass.committed();
    }

    /** Commits only the pass, whether or not the locks are still held. */
    void commitEmpty() throws SQLException {
        pass.leaveFences();
        connection.commit();
        committed = true;
        pass.keepCommitted();
    }

    @Override
    public void close() {
        try {
            release();
        } finally {
            pass.close();
        }
    }

    private void release() {
        try {
            if (!committed) {
                connection.rollback(); // restoring autocommit would commit what is open
            }
            setAutoCommit(autoCommit);
        } catch (Exception e) {
            broken = true;
        }
        quietly(connection::close);
    }

    /** MySQL's driver sends a statement even if the mode does not change. */
    private void setAutoCommit(boolean on) throws SQLException {
        if (connection.getAutoCommit() != on) {
            connection.setAutoCommit(on);
        }
    }

    /** Runs a step that cleans up. It fails only if the connection is broken, which must not hide the outcome. */
    static void quietly(Step step) {
        try {
            step.run();
        } catch (Exception e) {
            // The server rolls back, and a pool discards the connection.
        }
    }
}
