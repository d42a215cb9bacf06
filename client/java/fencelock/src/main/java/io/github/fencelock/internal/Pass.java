package io.github.fencelock.internal;

import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import io.github.fencelock.UsageException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import org.jspecify.annotations.Nullable;

/**
 * The fence's part in a transaction.
 *
 * <p>The transaction's owner calls {@link #leave} right before it commits, then {@link #committed}, or {@link #leaveCommitted}
 * after a rollback, and {@link #close} when the transaction has ended in any way. A pass is not thread-safe.
 */
public final class Pass implements AutoCloseable {
    private static final System.Logger LOG = System.getLogger("io.github.fencelock");

    /** How many seconds a pass waits for another transaction of the same holder. The two may be deadlocked. */
    private static final int OWN_WAIT = 10;

    /** The open passes of this process. The database would let a holder wait for itself until its time is up. */
    private static final Map<Turn, Pass> OPEN = new ConcurrentHashMap<>();

    private record Turn(String database, String sequencer) {}

    private final FenceStatements statements;
    private final Collection<TokenHolder> holders;
    private final Map<TokenHolder, String> receipts = new LinkedHashMap<>();
    private final List<TokenHolder> entered = new ArrayList<>(); // all but those that were only announced

    private final List<Turn> turns = new ArrayList<>();
    private final Thread thread = Thread.currentThread();
    private final CountDownLatch closed = new CountDownLatch(1);

    private boolean left; // MariaDB and MySQL would refuse to leave twice
    private boolean intact = true;

    private Pass(FenceStatements statements, Collection<TokenHolder> holders) {
        this.statements = statements;
        this.holders = holders;
    }

    /**
     * Passes the fences in a transaction that cannot be replaced, because its manager may have sent statements such as
     * SET LOCAL. In PostgreSQL, it starts over from a savepoint. MariaDB and MySQL roll everything back at a busy fence.
     */
    public static Pass join(Connection connection, String schema, Collection<? extends TokenHolder> holders)
            throws SQLException {
        return join(connection, schema, holders, false);
    }

    /**
     * Like {@link #join}, in a transaction that runs no work and commits at once.
     *
     * <p>A pass notes which of the lock's rows are missing, and the holder is refused if one of them is then inserted
     * outside its transactions. A holder that has read nothing needs no such protection, and may be about to insert the
     * row itself. So it is only announced. Any other holder passes, because it has to show its receipts.
     */
    public static Pass announce(Connection connection, String schema, Collection<? extends TokenHolder> holders)
            throws SQLException {
        return join(connection, schema, holders, true);
    }

    private static Pass join(
            Connection connection, String schema, Collection<? extends TokenHolder> holders, boolean announcing)
            throws SQLException {
        holders.forEach(TokenHolder::check);
        if (connection.getAutoCommit()) {
            throw new UsageException("the connection commits each statement, so nothing would be fenced: begin a"
                    + " transaction on it first");
        }

        Retry retry = Retry.beforeWork();
        Savepoint start = new FenceStatements(connection, schema).mysql ? null : connection.setSavepoint();
        while (true) {
            try {
                return open(connection, schema, holders, retry, announcing);
            } catch (UnavailableException e) {
                if (!(e.getCause() instanceof SQLException cause && "55P03".equals(cause.getSQLState()))) {
                    throw e; // not PostgreSQL's lock timeout, so only a new transaction can succeed
                }
                connection.rollback(start);
                retry.pause(e, holders);
            }
        }
    }

    /** Makes one attempt to pass the fences, without asking whether the locks are still held. */
    static Pass open(Connection connection, String schema, Collection<? extends TokenHolder> holders, Retry retry)
            throws SQLException {
        return open(connection, schema, holders, retry, false);
    }

    private static Pass open(
            Connection connection,
            String schema,
            Collection<? extends TokenHolder> holders,
            Retry retry,
            boolean announcing)
            throws SQLException {
        Pass pass = new Pass(new FenceStatements(connection, schema), inNameOrder(holders));
        try {
            for (TokenHolder holder : pass.holders) {
                pass.awaitTurn(new Turn(connection.getMetaData().getURL(), holder.sequencer()), retry);
                if (announcing && !Receipts.hasPassed(holder)) {
                    pass.receipts.put(holder, pass.statements.announce(holder));
                } else {
                    pass.enter(holder);
                }
            }
            return pass;
        } catch (Throwable e) {
            pass.close();
            throw e;
        }
    }

    private void enter(TokenHolder holder) throws SQLException {
        String receipt = statements.pass(holder, Receipts.of(holder));
        Receipts.keepPass(holder, receipt);
        receipts.put(holder, receipt);
        entered.add(holder);
    }

    /** Sorts by the bytes of the names, as all other clients do, so that two transactions cannot deadlock. */
    private static Collection<TokenHolder> inNameOrder(Collection<? extends TokenHolder> holders) {
        Map<String, TokenHolder> sorted = new TreeMap<>(Names.ORDER);
        for (TokenHolder holder : holders) {
            TokenHolder other = sorted.put(holder.name(), holder);
            if (other != null && other.token() != holder.token()) {
                throw new IllegalArgumentException("want one holder of " + holder.name() + ", got two tokens");
            }
        }

        if (sorted.isEmpty()) {
            throw new IllegalArgumentException("holders must not be empty");
        }
        return sorted.values();
    }

    private void awaitTurn(Turn turn, Retry retry) throws SQLException {
        Pass other;
        while ((other = OPEN.putIfAbsent(turn, this)) != null) {
            long wait = Math.min(SECONDS.toNanos(OWN_WAIT), retry.nanosLeft());
            try {
                if (other.thread == thread || !other.closed.await(wait, NANOSECONDS)) {
                    if (retry.nanosLeft() <= 0) {
                        throw new UnavailableException("the fence of " + turn.sequencer() + " was busy, so try again");
                    }
                    throw new UsageException(
                            "another transaction of " + turn.sequencer() + " keeps the fence: if this"
                                    + " one is nested in it, as with REQUIRES_NEW, join that one (REQUIRED) or run after its commit");
                }
            } catch (InterruptedException e) {
                thread.interrupt();
                throw new SQLException("interrupted while waiting for the fence", e);
            }
        }

        turns.add(turn);
    }

    /**
     * Closes protected tables, and confirms that the transaction may commit. Call it after the ORM has flushed, and
     * roll back if it throws.
     *
     * @throws StaleException if a lock has ended
     * @throws UncertainException if the transaction that passed has ended, so that some writes may be committed
     * @throws SQLException if the connection is broken, or a failed statement has aborted the transaction, whose commit
     *     PostgreSQL's driver would report as a success
     */
    public void leave() throws SQLException {
        if (!leaveFences()) {
            throw endedEarly(null);
        }
        holders.forEach(TokenHolder::check);
    }

    /** Reports whether this is still the transaction that passed. */
    boolean leaveFences() throws SQLException {
        if (!left) {
            for (TokenHolder holder : entered) {
                intact = intact && statements.leave(holder);
            }
            left = true;
        }
        return intact;
    }

    /**
     * Follows a rollback, and closes the protected tables that an implicit commit has left open in MariaDB or MySQL.
     * It may turn autocommit off.
     *
     * @return whether there was such a commit
     */
    public boolean leaveCommitted() throws SQLException {
        boolean any = false;
        for (TokenHolder holder : entered) {
            any |= statements.leaveCommitted(holder);
        }
        return any;
    }

    static UncertainException endedEarly(@Nullable Throwable cause) {
        return new UncertainException(
                "the transaction ended before its work did, so some writes may be committed: read"
                        + " before you repeat them. The work must not commit, roll back, or ignore an error that ends the"
                        + " transaction",
                cause);
    }

    /** Notes that the transaction has been committed, which counts as progress for its locks. */
    public void committed() {
        keepCommitted();

        for (TokenHolder holder : holders) {
            try {
                holder.progress();
            } catch (Exception e) { // throwing would make the commit look failed
                LOG.log(System.Logger.Level.WARNING, "report the progress of " + holder.name(), e);
            }
        }
    }

    void keepCommitted() {
        receipts.forEach(Receipts::keepCommitted);
    }

    /**
     * Returns only if the error of a commit proves that nothing was written. Any other error may come from a proxy, or
     * from a server that has committed.
     *
     * @param failure what the driver threw
     * @throws UncertainException if the transaction may have been committed
     */
    void commitFailed(Exception failure) {
        String state = failure instanceof SQLException e ? e.getSQLState() : null;

        // A serialization failure, a deadlock, a deferred constraint, and the exception of a deferred trigger.
        if (!String.valueOf(state).matches("40001|40P01|40002|23...|P0...")) {
            throw new UncertainException(
                    "the transaction may have been committed, so read before you repeat it: " + failure.getMessage(),
                    failure);
        }
    }

    /** Lets the holders' next transaction begin. It may be called twice. */
    @Override
    public void close() {
        turns.forEach(turn -> OPEN.remove(turn, this));
        closed.countDown();
    }
}
