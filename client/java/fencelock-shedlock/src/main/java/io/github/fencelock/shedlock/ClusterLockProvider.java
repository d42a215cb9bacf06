package io.github.fencelock.shedlock;

import static java.util.Objects.requireNonNull;

import io.github.fencelock.Fencelock;
import io.github.fencelock.FencelockException;
import io.github.fencelock.TimedHold;
import io.github.fencelock.spring.TransactionFence;
import java.time.Duration;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.jspecify.annotations.Nullable;

/**
 * Takes ShedLock's locks from a fencelock cluster, and fences the jobs with their tokens.
 *
 * <p>Each lock is a {@link TimedHold}, so it outlasts a crash until {@code lockAtMostFor}, which can be up to 7 days. The
 * transactions of its task are fenced, as with {@link FencedLockProvider}. Once the lock has expired, they fail.
 */
public final class ClusterLockProvider implements ExtensibleLockProvider {
    private final Fencelock client;
    private final @Nullable TransactionFence fence;

    /** Creates a provider. The caller remains the owner of the client. */
    public ClusterLockProvider(Fencelock client, TransactionFence fence) {
        this.client = requireNonNull(client, "client");
        this.fence = requireNonNull(fence, "fence");
    }

    private ClusterLockProvider(Fencelock client) {
        this.client = requireNonNull(client, "client");
        this.fence = null;
    }

    /** Returns a provider for jobs that have no SQL database. Nothing stops a run that has outlasted its lock. */
    public static ClusterLockProvider withoutFence(Fencelock client) {
        return new ClusterLockProvider(client);
    }

    /**
     * Takes the lock, or returns nothing if someone holds it.
     *
     * @throws LockException if the cluster is unavailable or refuses the request, or the thread is interrupted
     * @throws org.springframework.transaction.IllegalTransactionStateException if the thread is in a transaction
     * @throws io.github.fencelock.UsageException if the fence is not installed, or under open-in-view
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        if (fence == null) {
            return tryHold(job).map(hold -> new JobLock(job, hold));
        }
        FencedLock.beforeLock(job.getName(), fence);
        return tryHold(job).map(hold -> FencedLock.enter(job, new JobLock(job, hold), fence, () -> hold));
    }

    private Optional<TimedHold> tryHold(LockConfiguration job) {
        try {
            return client.unfenced().tryHold(LockNames.of(job.getName()), job.getLockAtMostFor());
        } catch (FencelockException | InterruptedException e) {
            throw failure("lock", job, e);
        }
    }

    private static LockException failure(String action, LockConfiguration job, Exception cause) {
        if (cause instanceof InterruptedException) {
            Thread.currentThread().interrupt();
        }
        return new LockException("cannot " + action + " the job " + job.getName() + ": " + cause, cause);
    }

    /**
     * Unlike an AbstractSimpleLock, this lock stays valid after a failed extension. ShedLock still unlocks it, and an
     * exception from the unlock would hide the job's own exception.
     */
    private static final class JobLock implements SimpleLock {
        private final LockConfiguration job;
        private final TimedHold hold;
        private volatile boolean spent;

        JobLock(LockConfiguration job, TimedHold hold) {
            this.job = job;
            this.hold = hold;
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            checkNotSpent();

            var extended = new LockConfiguration(ClockProvider.now(), job.getName(), lockAtMostFor, lockAtLeastFor);
            try {
                if (!hold.keepFor(lockAtMostFor)) {
                    return Optional.empty();
                }
            } catch (FencelockException | InterruptedException e) {
                throw failure("extend", job, e);
            }

            spent = true;
            return Optional.of(new JobLock(extended, hold));
        }

        @Override
        public void unlock() {
            checkNotSpent();

            boolean interrupted = Thread.interrupted(); // a job that was canceled must unlock too
            try {
                Duration rest = Duration.between(ClockProvider.now(), job.getLockAtLeastUntil());
                if (rest.toMillis() > 0) {
                    hold.keepFor(rest);
                } else {
                    hold.release();
                }
                spent = true;
            } catch (FencelockException | InterruptedException e) {
                throw failure("unlock", job, e);
            } finally {
                if (interrupted) {
                    Thread.currentThread().interrupt();
                }
            }
        }

        private void checkNotSpent() {
            if (spent) {
                throw new IllegalStateException("the lock of " + job.getName() + " was already unlocked or extended");
            }
        }
    }
}
