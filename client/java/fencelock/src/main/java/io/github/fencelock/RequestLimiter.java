package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.Semaphore;

/**
 * Limits the requests in flight, so that 10,000 virtual threads do not open 10,000 connections.
 *
 * <p>Each new slot costs a connection. A process that opens many at once is so busy with their handshakes that it
 * mistakes its own lag for a slow member, and opens still more for the duplicates. So a burst starts with a few slots, and a
 * timer adds more while requests are queued: quickly as long as it runs on time, and otherwise slowly.
 */
final class RequestLimiter {
    static final int MIN = 4;
    static final int MAX = 64;

    private static final long TICK_MILLIS = 20;
    private static final long MAX_LAG_MILLIS = 10; // a tick that is later than this shows that the process is busy
    private static final int MAX_GROWTH = 5; // new slots per tick
    private static final long SLOW_GROWTH_MILLIS = 1000; // between new slots in a busy process
    private static final long RESET_MILLIS = 5000; // without a need for more than MIN, the next burst starts over

    private final Threads threads;
    private final Semaphore free = new Semaphore(MIN, true);

    // These fields are guarded by this.
    private int total = MIN; // free or taken
    private int queued;
    private boolean ticking;
    private Moment grown = Moment.now();
    private Moment needed = Moment.now(); // when MIN slots were last too few

    RequestLimiter(Threads threads) {
        this.threads = threads;
    }

    /** Waits for a slot, or throws UnavailableException after the timeout. */
    void acquire(long timeoutMillis) throws InterruptedException {
        resetIfQuiet();
        if (!free.tryAcquire(0, MILLISECONDS) && !awaitFree(timeoutMillis)) {
            throw new UnavailableException("too many of this client's requests are in flight: "
                    + "retry, and check \"fencelock status\" and the load on this process");
        }
    }

    void release() {
        free.release();
    }

    synchronized boolean hasQueue() {
        return queued > 0;
    }

    private synchronized void resetIfQuiet() {
        if (total - free.availablePermits() >= MIN || queued > 0) {
            needed = Moment.now();
        } else if (total > MIN && needed.age() >= RESET_MILLIS && free.tryAcquire(total - MIN)) {
            total = MIN;
        }
    }

    private boolean awaitFree(long timeoutMillis) throws InterruptedException {
        synchronized (this) {
            queued++;
            if (!ticking) {
                scheduleTick(0);
            }
        }

        try {
            return free.tryAcquire(timeoutMillis, MILLISECONDS);
        } finally {
            synchronized (this) {
                queued--;
            }
        }
    }

    private synchronized void scheduleTick(int growth) {
        ticking = true;
        Moment scheduled = Moment.now();
        threads.after(TICK_MILLIS, () -> tick(scheduled.age() <= TICK_MILLIS + MAX_LAG_MILLIS, growth));
    }

    /** One tick may be on time by chance, so growth begins at zero, and rises with each further one. */
    private synchronized void tick(boolean onTime, int growth) {
        ticking = false;
        if (queued == 0) {
            return;
        }

        int count = Math.max(onTime ? growth : 0, grown.age() >= SLOW_GROWTH_MILLIS ? 1 : 0);
        count = Math.min(count, MAX - total);
        if (count > 0) {
            total += count;
            free.release(count);
            grown = Moment.now();
        }
        scheduleTick(onTime ? Math.min(growth + 1, MAX_GROWTH) : 0);
    }
}
