package io.github.fencelock;

import java.util.stream.LongStream;

/**
 * Hands out the numbers of a session's requests, in as few deduplication slots as possible.
 *
 * <p>Request n uses slot n mod 128, and is refused if a higher number came first in its slot. So requests that overlap
 * get different slots. But each slot that was ever used is a key of the session, and with authentication on, etcd checks
 * all those keys for each new lock. Therefore a slot is reused as soon as its request has ended.
 */
final class DedupSlots {
    private static final int DEDUP_SLOTS = 128;

    // Members expect a slot to begin with its lowest number.
    private final long[] next = LongStream.rangeClosed(1, DEDUP_SLOTS).toArray();
    private final int[] active = new int[DEDUP_SLOTS]; // how many requests of each slot have not ended

    /** Returns a new number in the first free slot, or else in the least busy one. */
    synchronized long take() {
        int index = 0;
        for (int i = 1; i < DEDUP_SLOTS; i++) {
            if (active[i] < active[index]) {
                index = i;
            }
        }

        active[index]++;
        long number = next[index];
        next[index] += DEDUP_SLOTS;
        return number;
    }

    /** Notes that a request has ended. Call it once for each number. */
    synchronized void free(long number) {
        active[(int) ((number - 1) % DEDUP_SLOTS)]--;
    }
}
