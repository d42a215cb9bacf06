package io.github.fencelock;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** Measures a lock's silence and duration against their limits, from its grant or the last restart. */
final class Watchdog {
    private final LockOptions limits;
    private volatile Moment started = Moment.now();
    private volatile Moment advanced = started;
    private volatile boolean suspended;

    Watchdog(LockOptions limits) {
        this.limits = limits;
    }

    void advance() {
        advanced = Moment.now();
    }

    /** Lifts the limits until restart. */
    void suspend() {
        suspended = true;
    }

    void restart() {
        started = Moment.now();
        advanced = started;
        suspended = false;
    }

    /** Returns the reason to give the lock up, or null if it is within its limits. */
    @Nullable
    String overdue() {
        if (suspended) {
            return null;
        }
        if (limits.maxSilenceMillis > 0 && advanced.age() >= limits.maxSilenceMillis) {
            return "the holder gave it up after " + format(limits.maxSilenceMillis) + " without progress";
        }
        if (limits.maxDurationMillis > 0 && started.age() >= limits.maxDurationMillis) {
            return "the holder gave it up after holding it for " + format(limits.maxDurationMillis);
        }
        return null;
    }

    /** Writes a limit as Go does, so that all clients record the same reason. */
    static String format(long millis) {
        Duration limit = Duration.ofMillis(millis);
        String hours = limit.toHours() > 0 ? limit.toHours() + "h" : "";
        String minutes = limit.toMinutes() > 0 ? limit.toMinutesPart() + "m" : "";
        return hours + minutes + ApiRequest.seconds(millis % 60_000) + "s";
    }
}
