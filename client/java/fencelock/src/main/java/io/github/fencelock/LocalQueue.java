package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.Semaphore;
import java.util.function.LongSupplier;

/**
 * Where a client's callers wait for their turn to join one lock's queue in the cluster.
 *
 * <p>Each waiter in the cluster costs a connection, so only a few are admitted. A caller whose wait ends before that still
 * makes a last attempt, which tells a busy lock from an outage. Thousands may time out together, and their attempts would
 * overload the process. So those take turns too, and a refusal also counts for all callers whose waits had ended before it.
 *
 * <p>The first reads of updates take turns as well, and are skipped once a caller waits for the lock. They would only be
 * refused, and a burst of them would delay the holder.
 */
final class LocalQueue {
    static final int MAX_QUEUED = 4; // waiters in the cluster, and as many last attempts
    private static final int MAX_FIRST_READS = 8;

    /** Asks the cluster for the lock, and waits there for as long as the caller has time left. */
    interface Attempt {
        SessionLock run() throws InterruptedException;
    }

    int callers; // guarded by the map that has this queue

    final Semaphore firstReads = new Semaphore(MAX_FIRST_READS, true);
    private final Semaphore places = new Semaphore(MAX_QUEUED, true);
    private final Semaphore lastAttempts = new Semaphore(MAX_QUEUED, true);

    // These fields are guarded by this.
    private long lastNumber; // callers that time out without a place are numbered
    private long refusedThrough; // those up to this number reuse the last refusal
    private String refusal = "";

    boolean hasWaiters() {
        return places.availablePermits() < MAX_QUEUED;
    }

    /** Runs an attempt once it is the caller's turn. The countdowns are those of {@link Claim#acquire}. */
    SessionLock acquire(LongSupplier waitLeft, LongSupplier answerLeft, Attempt attempt) throws InterruptedException {
        if (!places.tryAcquire(waitLeft.getAsLong(), MILLISECONDS)) {
            return attemptLast(answerLeft, attempt);
        }

        try {
            return attempt.run();
        } finally {
            places.release();
        }
    }

    private SessionLock attemptLast(LongSupplier answerLeft, Attempt attempt) throws InterruptedException {
        long number = noteTimeout();
        if (!lastAttempts.tryAcquire(answerLeft.getAsLong(), MILLISECONDS)) {
            throwIfRefused(number);
            throw new UnavailableException(
                    "no member responded in time: check \"fencelock status\" and the load on this process");
        }

        try {
            throwIfRefused(number);
            return runForAll(attempt);
        } finally {
            lastAttempts.release();
        }
    }

    /** Runs a last attempt, whose refusal answers all callers that have timed out so far. */
    private SessionLock runForAll(Attempt attempt) throws InterruptedException {
        long covered;
        synchronized (this) {
            covered = lastNumber;
        }

        try {
            return attempt.run();
        } catch (LockedException e) {
            synchronized (this) {
                refusedThrough = Math.max(refusedThrough, covered);
                refusal = String.valueOf(e.getMessage());
            }
            throw e;
        }
    }

    private synchronized long noteTimeout() {
        lastNumber++;
        return lastNumber;
    }

    private synchronized void throwIfRefused(long number) {
        if (number <= refusedThrough) {
            throw new LockedException(refusal);
        }
    }
}
