package io.github.fencelock.internal;

import static java.util.Objects.requireNonNull;
import static java.util.Objects.requireNonNullElse;

import io.github.fencelock.CheckedFunction;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** A database, and the schema of its fence. {@link io.github.fencelock.jdbc.SqlFence} documents the calls. */
public record FencedDatabase(DataSource source, String schema) {
    static final String DEFAULT_SCHEMA = "fencelock";

    /** If the schema is null, it comes from FENCELOCK_SQL_SCHEMA, or else is the default. */
    public static FencedDatabase of(DataSource source, @Nullable String schema) {
        String variable = requireNonNullElse(System.getenv("FENCELOCK_SQL_SCHEMA"), "");
        String chosen = requireNonNullElse(schema, variable.isEmpty() ? DEFAULT_SCHEMA : variable);
        if (!chosen.matches("[a-z_][a-z0-9_]{0,62}")) {
            throw new IllegalArgumentException("the fence's schema (FENCELOCK_SQL_SCHEMA) is \"" + chosen
                    + "\": want up to 63 lowercase letters, digits and underscores");
        }
        return new FencedDatabase(requireNonNull(source, "source"), chosen);
    }

    public <T extends @Nullable Object> T transaction(
            Collection<? extends TokenHolder> holders, CheckedFunction<Connection, T, SQLException> work)
            throws SQLException {
        holders.forEach(TokenHolder::check);

        Transaction transaction = begin(holders, Retry.beforeWork());
        try (transaction) {
            T result = transaction.run(work);
            transaction.commit();
            return result;
        } catch (UncertainException e) {
            throw e;
        } catch (Throwable e) {
            raiseAfter(e, transaction.broken, holders);
            throw e;
        }
    }

    public TokenHolder nextToken(String name) throws SQLException {
        try (Connection connection = connect()) {
            return nextToken(connection, name);
        }
    }

    /** Commits whatever is open on the connection, and draws a token there. */
    public TokenHolder nextToken(Connection connection, String name) throws SQLException {
        Names.check(name);

        boolean autoCommit = connection.getAutoCommit();
        connection.setAutoCommit(true);
        try {
            return TokenHolder.of(name, new FenceStatements(connection, schema).nextToken(name));
        } finally {
            Transaction.quietly(() -> connection.setAutoCommit(autoCommit));
        }
    }

    private Connection connect() throws SQLException {
        Connection connection = source.getConnection();
        try {
            if (!connection.getAutoCommit()) {
                new FenceStatements(connection, schema).requireNoTransaction();
            }
            return connection;
        } catch (Throwable e) {
            Transaction.quietly(connection::close);
            throw e;
        }
    }

    /**
     * Raises the fence after a rollback. Receipts are not enough, because the holder may go on in another process.
     *
     * <p>It throws the fence's refusal if that explains the failure: the reads were outdated, or the connection is broken
     * and the holder is stale, as after an eviction.
     */
    public void raiseAfter(Throwable failure, boolean broken, Collection<? extends TokenHolder> holders) {
        try (Transaction transaction = begin(holders, Retry.afterRollback())) {
            transaction.commitEmpty();
        } catch (SQLException | RuntimeException e) {
            boolean evicted = broken && e instanceof StaleException;
            if (e instanceof RuntimeException refusal && (evicted || FenceStatements.isOutdated(refusal))) {
                refusal.addSuppressed(failure);
                throw refusal;
            }
            failure.addSuppressed(e);
        }
    }

    /** Returns a transaction that has passed the fences. Retrying is safe, because no work has run yet. */
    private Transaction begin(Collection<? extends TokenHolder> holders, Retry retry) throws SQLException {
        while (true) {
            try {
                return new Transaction(connect(), schema, holders, retry);
            } catch (UnavailableException e) {
                retry.pause(e, holders);
            }
        }
    }
}
