package io.github.fencelock.internal;

import io.github.fencelock.FenceLostException;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UsageException;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** Sends the calls of fencing/sqlfence/schema/README.md on one connection, and translates their errors. */
final class FenceStatements {
    private static final int MYSQL_NO_SUCH_PROCEDURE = 1305;

    private final Connection connection;
    final boolean mysql;
    private final String prefix; // of the names of the fence's routines

    FenceStatements(Connection connection, String schema) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        this.connection = connection;
        this.mysql = product.equals("MariaDB") || product.equals("MySQL");

        if (mysql) {
            prefix = "fencelock_";
        } else if (product.equals("PostgreSQL")) {
            prefix = schema.equals(FencedDatabase.DEFAULT_SCHEMA) ? "fencelock." : '"' + schema + "\".fencelock_";
        } else {
            throw new UsageException("the fence needs PostgreSQL, MariaDB or MySQL, but this is " + product);
        }
    }

    /**
     * Refuses a connection in somebody's transaction, which we would commit. In PostgreSQL, only one that has written or
     * locked rows counts, because a pool's own statements, such as SET, leave a transaction open there.
     */
    void requireNoTransaction() throws SQLException {
        String sql = mysql ? "SET TRANSACTION READ WRITE" : "SELECT 1 WHERE txid_current_if_assigned() IS NOT NULL";
        try {
            if (execute(sql).isEmpty()) {
                return;
            }
        } catch (SQLException e) {
            if (!"25001".equals(e.getSQLState())) { // a transaction is active
                throw e;
            }
        }

        throw new UsageException("the connection is already in a transaction, which this call would commit: "
                + "call it outside the transaction, or give SqlFence the pool itself");
    }

    /** Reports whether the fence refused a holder because its earlier reads may be outdated. */
    static boolean isOutdated(Exception refusal) {
        return refusal.getCause() instanceof SQLException cause
                && ("FL006".equals(cause.getSQLState()) || "FL008".equals(cause.getSQLState()));
    }

    /** Passes the fence, opens protected tables, and returns the receipt. */
    String pass(TokenHolder holder, String receipts) throws SQLException {
        String sql = mysql ? "CALL fencelock_pass(?, ?, ?, TRUE)" : "SELECT " + prefix + "advance_bounded(?, ?, ?)";
        return call(sql, holder.name(), holder.token(), receipts);
    }

    /** Raises the fence without looking at protected tables or opening them, and returns the receipt. */
    String announce(TokenHolder holder) throws SQLException {
        return call((mysql ? "CALL " : "SELECT ") + prefix + "announce(?, ?)", holder.name(), holder.token());
    }

    /** Closes protected tables, and reports whether this is still the transaction that passed. */
    boolean leave(TokenHolder holder) throws SQLException {
        String sql = mysql ? "CALL fencelock_leave(?, ?)" : "SELECT " + prefix + "check(?, ?)";
        try {
            execute(sql, holder.name(), holder.token());
            return true;
        } catch (SQLException e) {
            if ("FL003".equals(e.getSQLState())) {
                return false;
            }
            throw e;
        }
    }

    /**
     * Reports, after a rollback, whether the pass had been committed without {@link #leave}. In MariaDB and MySQL, such a
     * commit leaves protected tables open to the connection's next user, so this method closes them.
     */
    boolean leaveCommitted(TokenHolder holder) throws SQLException {
        if (!mysql) {
            return false;
        }

        connection.setAutoCommit(true); // so that the read waits for no lock, even under SERIALIZABLE
        String sql = "SELECT 1 FROM fencelock_fence WHERE guard = ? AND writer = CONNECTION_ID() AND entered";
        boolean entered = !execute(sql, holder.name()).isEmpty();
        connection.setAutoCommit(false);

        if (entered) {
            leave(holder);
            connection.commit();
        }
        return entered;
    }

    long nextToken(String name) throws SQLException {
        return Long.parseLong(call("CALL " + prefix + "next_token(?)", name));
    }

    /** Like {@link #execute}, but turns the errors that the fence is known to cause into our exceptions. */
    private String call(String sql, Object... parameters) throws SQLException {
        try {
            return execute(sql, parameters);
        } catch (SQLException e) {
            String text = String.valueOf(e.getMessage()).lines().findFirst().orElse("");
            if (mysql && e.getErrorCode() == MYSQL_NO_SUCH_PROCEDURE) {
                throw notInstalled(e);
            }

            throw switch (String.valueOf(e.getSQLState())) {
                case "FL001", "FL002", "FL006" -> new StaleException(text, e);
                case "FL008" -> new FenceLostException(text, e);
                case "FL004" -> new IllegalArgumentException(text, e);
                case "FL003", "FL005", "FL007", "FL009" -> new UsageException(text, e);
                // A serialization failure, a deadlock, the end of lock_timeout, and an eviction while waiting.
                case "40001", "40P01", "55P03", "57P01" ->
                    new UnavailableException("the fence was busy, so try again: " + text, e);
                case "3F000", "42883" -> notInstalled(e);
                case "42501" ->
                    new UsageException(
                            text + "; the fence's owner can let this role in with"
                                    + " \"fencelock sql postgresql --grant ROLE\"",
                            e);
                default -> throw e;
            };
        }
    }

    private UsageException notInstalled(SQLException cause) {
        String dialect = mysql ? "mysql" : "postgresql";
        String message = """
                the database has no fence, or an old one: add the Flyway location classpath:fencelock/%1$s, include \
                fencelock/%1$s/changelog.xml in Liquibase, or run what "fencelock sql %1$s" prints""".formatted(dialect);
        String elsewhere = mysql ? "" : ". If it was installed with --schema, set FENCELOCK_SQL_SCHEMA";
        return new UsageException(message + elsewhere, cause);
    }

    /** Returns the first value of the statement's result, or the empty string. */
    private String execute(String sql, Object... parameters) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < parameters.length; i++) {
                statement.setObject(i + 1, parameters[i]);
            }
            if (!statement.execute()) {
                return "";
            }
            try (ResultSet rows = statement.getResultSet()) {
                return rows.next() ? rows.getString(1) : "";
            }
        }
    }
}
