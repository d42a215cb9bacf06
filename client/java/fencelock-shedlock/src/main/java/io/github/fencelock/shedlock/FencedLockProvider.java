package io.github.fencelock.shedlock;

import static java.util.Objects.requireNonNull;

import io.github.fencelock.spring.TransactionFence;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;

/**
 * Fences the jobs of another provider with tokens from the database. It needs no cluster.
 *
 * <pre>{@code
 * return new FencedLockProvider(new JdbcTemplateLockProvider(dataSource), fence);
 * }</pre>
 *
 * <p>The transactions of the thread that locks are fenced until the unlock. They fail once a later run has started. Make
 * this the outermost provider, also around a {@code KeepAliveLockProvider}.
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
     * @throws io.github.fencelock.FenceException if the fence is not installed, or the job has moved to a cluster
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        FencedLock.refuseTransaction(job.getName());
        String name = LockNames.of(job.getName());
        return fence.suspend(() -> provider.lock(job))
                .map(lock -> FencedLock.enter(lock, fence, () -> fence.nextToken(name)));
    }
}
