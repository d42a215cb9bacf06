package io.github.fencelock.spring;

import io.github.fencelock.ConflictException;
import io.github.fencelock.FenceException;
import io.github.fencelock.Holder;
import io.github.fencelock.LockInterceptor;
import io.github.fencelock.StaleException;
import io.github.fencelock.Work;
import io.github.fencelock.jdbc.SqlFence;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.function.Function;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.function.SingletonSupplier;

/**
 * Fences the transactions that a thread begins with the application's transaction manager, whether through
 * {@code @Transactional}, a repository or a {@code TransactionTemplate}. It needs no cluster, and is thread-safe.
 *
 * <p>The {@code withLock} of the auto-configured client uses this bean by itself. Inject it for any other holder:
 *
 * <pre>{@code
 * Optional<HeldLock> attempt = fencelock.tryLock("accounts/42");
 * if (attempt.isPresent()) {
 *     try (HeldLock lock = attempt.get()) {
 *         fence.run(lock, holder -> teller.withdraw(42, 10));
 *     }
 * }
 * }</pre>
 *
 * <p>It does not reach other threads, other transaction managers, or statements outside a transaction. Only a
 * protected table refuses their writes.
 */
public final class TransactionFence implements LockInterceptor {
    /** How long {@link #enter} starts over after conflicts at the fence. */
    private static final Duration RETRY_TIMEOUT = Duration.ofMinutes(1);

    // Both are looked up at the first lock, so that the application starts as it would without this bean.
    private final SingletonSupplier<SqlFence> fence;
    private final SingletonSupplier<FencingListener> listener;

    TransactionFence(Supplier<Object> manager, Supplier<DataSource> source, Function<DataSource, SqlFence> fenceOf) {
        fence = SingletonSupplier.of(() -> fenceOf.apply(source.get()));
        listener = SingletonSupplier.of(() -> FencingListener.attach(manager.get(), source.get(), fence.obtain()));
    }

    /**
     * Runs the work between {@link #enter} and the end of its scope.
     *
     * @param <T> the work's result
     * @param <E> the work's own exception
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @param work begins and ends its transactions on this thread
     * @return the work's result
     * @throws E if the work throws it
     */
    public <T extends @Nullable Object, E extends Exception> T run(Holder holder, Work<Holder, T, E> work) throws E {
        try (Scope scope = enter(holder)) {
            return work.run(holder);
        }
    }

    /**
     * Fences this thread's transactions until the scope is closed. Scopes of different locks may be nested.
     *
     * <p>It first commits a transaction that only passes the fence. That shuts older holders out, even if the later
     * transactions roll back, or a read runs outside them. It also clears the persistence context of open-in-view,
     * which detaches the entities that were loaded earlier, and discards their unsaved changes.
     *
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @return the scope, which this thread must close
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws StaleException if a newer holder has passed the fence, or the lock has ended
     * @throws FenceException if the fence is not installed, or the manager and the DataSource do not belong together
     */
    @Override
    public Scope enter(Holder holder) {
        beforeLock(holder.name());
        FencingListener transactions = listener.obtain();
        Runnable restoreCache = transactions.forgetEarlierReads();
        List<Holder> holders = transactions.holders.get();
        holders.add(holder);
        Scope scope = () -> {
            if (holders.remove(holder)) {
                restoreCache.run();
            }
        };
        try {
            raise(transactions);
        } catch (RuntimeException | Error e) {
            scope.close();
            throw e;
        }
        return scope;
    }

    /** MariaDB and MySQL report a conflict after they have evicted an older holder. */
    private static void raise(FencingListener transactions) {
        long deadline = System.nanoTime() + RETRY_TIMEOUT.toNanos();
        while (true) {
            try {
                transactions.raise();
                return;
            } catch (ConflictException e) {
                if (System.nanoTime() - deadline > 0 || Thread.currentThread().isInterrupted()) {
                    throw e;
                }
            }
        }
    }

    /**
     * Draws a token from the database for the holder of a lock that has none, as {@link SqlFence#nextToken} does.
     * Call it after taking that lock.
     *
     * @param name the name of the lock
     * @return a holder for {@link #run} or {@link #enter}
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws FenceException if the fence is not installed, or the lock has moved to the tokens of a cluster
     */
    public Holder nextToken(String name) {
        beforeLock(name);
        try {
            return fence.obtain().nextToken(name);
        } catch (SQLException e) {
            throw FencingListener.translate("draw a token for " + name, e);
        }
    }

    /**
     * Runs another lock's own bookkeeping outside this thread's transaction and its fences. That is for a lock that
     * keeps its state in the same database, as ShedLock's may. Never read or write your own data in the work.
     *
     * @param <T> the work's result
     * @param work takes, extends or releases the other lock
     * @return the work's result
     */
    public <T extends @Nullable Object> T suspend(Supplier<T> work) {
        return listener.obtain().suspend(work);
    }

    /**
     * Refuses to lock inside a transaction. That transaction may have read already, would keep its connection while
     * it waits, and would commit after the release.
     *
     * @param name the name of the lock
     * @throws IllegalTransactionStateException if the thread is in a transaction
     */
    @Override
    public void beforeLock(String name) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            String transaction = TransactionSynchronizationManager.getCurrentTransactionName();
            throw new IllegalTransactionStateException("cannot lock " + name + " inside "
                    + (transaction == null ? "a transaction" : "the transaction of " + transaction)
                    + ": take the lock first, and call the @Transactional method under it. In a test or an after-commit"
                    + " listener, use @Transactional(propagation = NOT_SUPPORTED)");
        }
    }
}
