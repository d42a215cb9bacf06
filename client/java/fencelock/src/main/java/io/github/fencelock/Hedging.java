package io.github.fencelock;

/**
 * Adapts the delay of duplicates to the time that responses take, by the rules under "Send less to slow members" in
 * client/retries.md. Renewals are not measured here, because they stay prompt while writes wait for slow disks.
 */
final class Hedging {
    static final long MIN_MILLIS = 400;
    static final long MAX_MILLIS = 4000; // a try has five seconds, and must still get past a hung member
    private static final long EARLY_INTERVAL_MILLIS = 10_000;

    private long delayMillis = MIN_MILLIS;
    private Moment lastEarly = Moment.now(); // when a request last had the shortest delay

    synchronized long delayMillis() {
        return delayMillis;
    }

    /**
     * Returns the delay of a request's first duplicate. Now and then a write is duplicated early, or the client would
     * stay with a slow member after the others have recovered.
     */
    synchronized long firstDelayMillis(ApiRequest request, long waitMillis) {
        if (request.isRead() || waitMillis > 0 || lastEarly.age() < EARLY_INTERVAL_MILLIS) {
            return delayMillis;
        }

        lastEarly = Moment.now();
        return MIN_MILLIS;
    }

    /** Learns from a request whose duplicates have not helped. */
    synchronized void backOff() {
        delayMillis = Math.min(2 * delayMillis, MAX_MILLIS);
    }

    /** Learns from the first response to a request, which a member was allowed to hold back for waitMillis. */
    synchronized void observe(ApiRequest request, long waitMillis, Response response) {
        if (delayMillis == MIN_MILLIS) {
            lastEarly = Moment.now();
        }

        // A write may take longer than a read does, and a poll's wait hides the time that it took. So neither shows
        // that the members have recovered.
        boolean partial = request.isRead() || waitMillis > 0;
        long least = partial ? delayMillis : MIN_MILLIS;
        long took = response.sent().age() - waitMillis;
        delayMillis = Math.min(Math.max(2 * took, least), MAX_MILLIS);
    }
}
