package io.github.fencelock.shedlock;

import static java.util.Objects.requireNonNull;

import io.github.fencelock.spring.TransactionFence;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;

/**
 * Fences the jobs of another provider with tokens from the database. It needs no cluster.
 *
 * <pre>{@code
 * return new FencedLockProvider(new JdbcTemplateLockProvider(dataSource), fence);
 * }</pre>
 *
 * <p>It fences the transactions of a task that {@code @SchedulerLock} or a {@code DefaultLockingTaskExecutor} runs. They
 * fail once a later run has started. <b>Outside such a task, a lock that you take by hand fences nothing.</b>
 *
 * <p>Make this the outermost provider. Put a {@link KeepAliveLockProvider} directly inside it, because the locks of other
 * providers are not unlocked after their {@code lockAtMostFor}.
 */
public final class FencedLockProvider implements LockProvider {
    private final LockProvider provider;
    private final TransactionFence fence;

    /** Wraps a provider, which may use the same database and transaction manager as the jobs. */
    public FencedLockProvider(LockProvider provider, TransactionFence fence) {
        if (provider instanceof ClusterLockProvider) {
            throw new IllegalArgumentException(
                    "a cluster has tokens of its own: use new ClusterLockProvider(fencelock, fence) without a wrapper");
        }
        this.provider = requireNonNull(provider, "provider");
        this.fence = requireNonNull(fence, "fence");
    }

    /**
     * Takes the other provider's lock, and draws a token. If that fails, it unlocks as after a failed job, and throws.
     *
     * @throws org.springframework.transaction.IllegalTransactionStateException if the thread is in a transaction
     * @throws io.github.fencelock.UsageException if the fence is not installed, the job has moved to a cluster, or
     *     the thread is under open-in-view
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        FencedLock.beforeLock(job.getName(), fence);
        String name = LockNames.of(job.getName());
        return fence.suspend(() -> provider.lock(job))
                .map(lock -> isKeptAlive(lock) ? lock : new ExpiringLock(lock, job.getLockAtMostUntil()))
                .map(lock -> FencedLock.enter(job, lock, fence, () -> fence.nextToken(name)));
    }

    /** Reports whether a lock is extended until it is unlocked. Checking its class also works behind a delegating provider. */
    private boolean isKeptAlive(SimpleLock lock) {
        return provider instanceof KeepAliveLockProvider
                || lock.getClass().getNestHost() == KeepAliveLockProvider.class;
    }

    /**
     * Skips the unlock once the lock has expired. Some providers would free the successor's lock, after which each run
     * would be evicted by the next run, and would in turn free the lock of that run.
     */
    private record ExpiringLock(SimpleLock lock, Instant expiry) implements SimpleLock {
        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            Instant newExpiry = ClockProvider.now().plus(lockAtMostFor);
            return lock.extend(lockAtMostFor, lockAtLeastFor).map(extended -> new ExpiringLock(extended, newExpiry));
        }

        @Override
        public void unlock() {
            if (ClockProvider.now().isBefore(expiry)) {
                lock.unlock();
            }
        }
    }
}
