package io.github.fencelock;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;

/**
 * How long to wait for a lock, and when to give it up because its work hangs. Instances are immutable.
 *
 * <p>At either limit, the lock counts as lost and goes to the next holder. <b>The work is not interrupted</b>, so whatever
 * it does outside a fence can overlap with the next holder's work.
 */
public final class LockOptions {
    private static final long MAX_MILLIS = 1_000_000_000_000L; // the highest limit that members accept: 31 years

    final long waitMillis;
    final long maxSilenceMillis; // 0 for no limit
    final long maxDurationMillis; // 0 for no limit
    final boolean election;
    final List<SessionLock> earlier; // the locks that the same call of withLocks holds; their loss ends the wait

    private LockOptions(
            long waitMillis,
            long maxSilenceMillis,
            long maxDurationMillis,
            boolean election,
            List<SessionLock> earlier) {
        this.waitMillis = waitMillis;
        this.maxSilenceMillis = maxSilenceMillis;
        this.maxDurationMillis = maxDurationMillis;
        this.election = election;
        this.earlier = earlier;
    }

    /** Returns options that wait this long for the lock, and set no limits. A wait of zero tries once. */
    public static LockOptions waitAtMost(Duration wait) {
        if (wait.isNegative()) {
            throw new IllegalArgumentException("the wait is " + wait + ": pass Duration.ZERO to try only once");
        }
        return new LockOptions(millis(wait), 0, 0, false, List.of());
    }

    /**
     * Returns a copy that gives the lock up after this long without progress, which must be at least a second. Calls of
     * {@link RenewedLock#progress}, writes of records and commits of fenced transactions count as progress.
     */
    public LockOptions withMaxSilence(Duration limit) {
        return new LockOptions(waitMillis, limitMillis(limit), maxDurationMillis, election, earlier);
    }

    /** Returns a copy that gives the lock up after it has been held for this long, which must be at least a second. */
    public LockOptions withMaxDuration(Duration limit) {
        return new LockOptions(waitMillis, maxSilenceMillis, limitMillis(limit), election, earlier);
    }

    /**
     * Returns a copy that marks the lock as an election. The lock works as before, but the alerts, the console and the
     * command line treat its holder as a leader and its waiters as standbys, for whom a long wait is normal.
     */
    public LockOptions forElection() {
        return new LockOptions(waitMillis, maxSilenceMillis, maxDurationMillis, true, earlier);
    }

    /** Returns the options for the next lock of a call that holds the earlier ones, and may wait this much longer. */
    LockOptions after(List<SessionLock> earlier, long waitMillis) {
        return new LockOptions(waitMillis, maxSilenceMillis, maxDurationMillis, election, List.copyOf(earlier));
    }

    private static long limitMillis(Duration limit) {
        if (limit.toSeconds() < 1) {
            throw new IllegalArgumentException("a limit must be at least a second, not " + limit);
        }
        return millis(limit);
    }

    private static long millis(Duration duration) {
        return Math.min(TimeUnit.MILLISECONDS.convert(duration), MAX_MILLIS);
    }
}
