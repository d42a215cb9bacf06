package io.github.fencelock.spring;

import io.github.fencelock.CheckedFunction;
import io.github.fencelock.LockInterceptor;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import io.github.fencelock.internal.LazyResults;
import io.github.fencelock.internal.ThreadFence;
import io.github.fencelock.jdbc.SqlFence;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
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
 * Optional<RenewedLock> attempt = fencelock.unfenced().tryLock("accounts/42");
 * if (attempt.isPresent()) {
 *     try (RenewedLock lock = attempt.get()) {
 *         fence.run(lock, holder -> teller.withdraw(42, 10));
 *     }
 * }
 * }</pre>
 *
 * <p>It does not reach other threads, other transaction managers, or statements outside a transaction. Only a
 * protected table refuses their updates and deletes, and even that admits most inserts.
 *
 * <p>Passing the fence is a write, so a {@code readOnly} transaction goes to the primary. In MariaDB and MySQL, it no
 * longer prevents JDBC writes. {@code REQUIRES_NEW} is refused inside a fenced transaction, because the inner
 * transaction would wait for the outer one.
 *
 * <p>With {@code fencelock.sql.enabled=false}, this bean fences nothing, refuses nothing, and always draws the token 1.
 */
public class TransactionFence implements LockInterceptor, ThreadFence {
    private final boolean enabled;
    private final OpenInView view;
    private final SingletonSupplier<FencingListener> listener;

    TransactionFence(boolean enabled, OpenInView view, Supplier<Object> manager, Supplier<FencedDatabase> database) {
        this.enabled = enabled;
        this.view = view;
        this.listener = SingletonSupplier.of(() -> FencingListener.attach(manager.get(), database.get()));
    }

    /** Attaches the listener to the manager now, instead of at the first lock. */
    void attach() {
        try {
            listener.obtain();
        } catch (UsageException | IllegalArgumentException e) {
            // The application starts as it would without this bean, and the first lock reports the mistake.
        }
    }

    /**
     * Runs the work between {@link #enter} and the end of its scope. For work without a result, and in Kotlin, call
     * {@code enter} yourself.
     *
     * @param <T> the work's result
     * @param <E> the work's own exception
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @param work begins and ends its transactions on this thread
     * @return the work's result
     * @throws E if the work throws it
     * @throws IllegalStateException if the work returns something lazy, as in {@code Fencelock.withLock}. Its
     *     transactions have committed by then
     */
    public <T extends @Nullable Object, E extends Exception> T run(
            TokenHolder holder, CheckedFunction<TokenHolder, T, E> work) throws E {
        try (var _ = enter(holder)) {
            T result = work.apply(holder);
            return enabled ? LazyResults.refuse(result, holder.name(), LazyResults.Stage.AFTER_WORK) : result;
        }
    }

    /**
     * Fences this thread's transactions until the scope is closed. Scopes of different locks may be nested.
     *
     * <p>It first commits a transaction that only raises the fence. That shuts older holders out, even if the later
     * transactions roll back, or a read runs outside them. Until its first own transaction, the holder may still insert
     * its lock's row outside one.
     *
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @return the scope, which must be closed
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws StaleException if a newer holder has passed the fence, or the lock has ended
     * @throws UsageException if the fence is not installed, the manager and the DataSource do not belong together, or
     *     the thread's persistence context belongs to open-in-view or holds entities
     * @throws UnavailableException if the fence has stayed busy for a minute
     */
    @Override
    public Scope enter(TokenHolder holder) {
        return enterWhile(holder, () -> true);
    }

    /**
     * Like {@link #enter}, for the adapter of a library whose locks may never be unlocked.
     *
     * @param holder a lock, a hold, or the result of {@link #nextToken}
     * @param running whether the lock's work is running on this thread. Only then is a new transaction fenced. If it is
     *     false when the thread enters another scope, this one ends.
     * @return the scope, which any thread may close
     */
    public Scope enterWhile(TokenHolder holder, BooleanSupplier running) {
        beforeFencedLock(holder.name());
        return enabled ? listener.obtain().enter(holder, running) : () -> {};
    }

    /**
     * Draws a token from the database for the holder of a lock that has none, as {@link SqlFence#nextToken} does.
     * Call it after taking that lock.
     *
     * @param name the name of the lock
     * @return a holder for {@link #run} or {@link #enter}
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws UsageException if the fence is not installed, the lock has moved to the tokens of a cluster, or the
     *     thread's persistence context belongs to open-in-view or holds entities
     */
    public TokenHolder nextToken(String name) {
        beforeFencedLock(name);
        return enabled ? listener.obtain().nextToken(name) : TokenHolder.of(name, 1);
    }

    /**
     * Runs another lock's own bookkeeping outside this thread's transaction and its fences. Use it for a lock that
     * keeps its state in the same database, as ShedLock's may. Never read or write your own data in the work.
     *
     * @param <T> the work's result
     * @param work takes, extends or releases the other lock
     * @return the work's result
     */
    public <T extends @Nullable Object> T suspend(Supplier<T> work) {
        return enabled ? listener.obtain().suspend(work) : work.get();
    }

    /**
     * Refuses to lock inside a transaction. That transaction may have read already, would keep its connection while
     * it waits, and would commit after the release.
     *
     * @param name the name of the lock
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws UsageException if its persistence context holds entities
     */
    @Override
    public void beforeLock(String name) {
        if (!enabled) {
            return;
        }

        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            String transaction = TransactionSynchronizationManager.getCurrentTransactionName();
            throw new IllegalTransactionStateException("cannot lock " + name + " inside "
                    + (transaction == null ? "a transaction" : "the transaction of " + transaction)
                    + ": take the lock first, and call the @Transactional method under it. In a test or an after-commit"
                    + " listener, use @Transactional(propagation = NOT_SUPPORTED)");
        }

        String cure = view.isBound()
                ? OpenInView.CURE
                : "take the lock before you use the EntityManager or a repository. A method with the propagation"
                        + " SUPPORTS, NOT_SUPPORTED or NEVER keeps its persistence context until it returns";
        listener.obtain().requireNoEntities(name, cure);
    }

    /**
     * Like {@link #beforeLock}, and also refuses to lock under open-in-view. There, the fence's first transaction
     * would make the request keep a connection while it waits for further locks.
     *
     * @param name the name of the lock
     * @throws IllegalTransactionStateException if the thread is in a transaction
     * @throws UsageException if its persistence context belongs to open-in-view or holds entities
     */
    @Override
    public void beforeFencedLock(String name) {
        beforeLock(name);

        if (enabled && view.isBound()) {
            throw new UsageException("cannot lock " + name + " under open-in-view, because requests that wait for"
                    + " locks would keep their connections and exhaust the pool: " + OpenInView.CURE);
        }
    }
}
