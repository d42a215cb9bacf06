package io.github.fencelock.shedlock;

import io.github.fencelock.LockInterceptor.Scope;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.spring.TransactionFence;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockAssert;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.springframework.transaction.IllegalTransactionStateException;

/**
 * A provider's lock, and the scope that fences its job.
 *
 * <p>The provider is always called outside the fence, because it may have transactions of its own in the same database.
 * If those were fenced, they would wait for the job's transaction, and a stale job could not unlock.
 */
record FencedLock(SimpleLock lock, TransactionFence fence, Scope scope) implements SimpleLock {
    /** Checks that the job can be fenced. It runs before locking, so that a refused job blocks nobody for its lockAtLeastFor. */
    static void beforeLock(String job, TransactionFence fence) {
        try {
            fence.beforeFencedLock(job);
        } catch (IllegalTransactionStateException e) {
            throw new IllegalTransactionStateException(
                    "cannot fence the job " + job
                            + ", because its transaction has begun before its lock. If one method has both @SchedulerLock and"
                            + " @Transactional, set @EnableSchedulerLock(order = Ordered.LOWEST_PRECEDENCE - 1), or any"
                            + " order below that of @EnableTransactionManagement. Otherwise, call the job outside a transaction");
        }
    }

    /** Reports whether this thread runs a task of any job, because an outer provider may have renamed ours. */
    private static boolean isInTask() {
        try {
            LockAssert.assertLocked();
            return true;
        } catch (IllegalStateException e) {
            return false;
        }
    }

    /** ShedLock is reentrant, so it runs a task without a lock only if this thread is running that job already. */
    private static boolean isInTaskOf(LockConfiguration job) {
        var ran = new AtomicBoolean();
        Runnable probe = () -> ran.set(true);
        new DefaultLockingTaskExecutor(any -> Optional.empty()).executeWithLock(probe, job);
        return ran.get();
    }

    /**
     * Another thread may unlock while the task is still running, as at a shutdown, and then no second unlock follows.
     * The scope then applies only to that job, and is removed when the thread next locks after the job has ended.
     */
    private static Scope openScope(LockConfiguration job, TransactionFence fence, TokenHolder holder) {
        Thread owner = Thread.currentThread();
        var unlocked = new AtomicBoolean();
        Scope scope = fence.enterWhile(holder, () -> unlocked.get() ? isInTaskOf(job) : isInTask());

        return () -> {
            unlocked.set(true);
            if (Thread.currentThread() == owner) {
                scope.close();
            }
        };
    }

    /** Fences the task that this thread is about to run. If that fails, it releases the lock. */
    static SimpleLock enter(
            LockConfiguration job, SimpleLock lock, TransactionFence fence, Supplier<TokenHolder> holder) {
        try {
            return new FencedLock(lock, fence, openScope(job, fence, holder.get()));
        } catch (RuntimeException | Error e) {
            try {
                unlock(lock, fence);
            } catch (RuntimeException failure) {
                e.addSuppressed(failure);
            }
            throw e;
        }
    }

    @Override
    public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
        return fence.suspend(() -> lock.extend(lockAtMostFor, lockAtLeastFor))
                .map(extended -> new FencedLock(extended, fence, scope));
    }

    @Override
    public void unlock() {
        try (scope) {
            unlock(lock, fence);
        }
    }

    private static void unlock(SimpleLock lock, TransactionFence fence) {
        fence.suspend(() -> {
            lock.unlock();
            return null;
        });
    }
}
