package io.github.fencelock;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The locks of one update, which it takes only when it needs them, and what is left of its wait.
 *
 * <p>Any thread of the update's function may be the one that takes them, but only one thread does so at a time. If it is
 * interrupted, the next one goes on where it has stopped. The caller's thread releases them, possibly while a thread that
 * the function has left behind is still waiting for one.
 *
 * <p>The wait is used up by the waits for locks and for answers, but not by the function's own time. Each answer may take
 * five seconds more than is left, so an outage ends the call that long after its wait, whichever request it hits.
 */
final class UpdateLocks {
    final List<String> names; // in the order in which they are taken
    final List<SessionLock> held = new CopyOnWriteArrayList<>(); // in the same order

    private final Client client;
    private final LockOptions options;

    private volatile long waitMillis; // what is left of the wait
    private volatile boolean needed; // a run without the locks has been refused
    private volatile boolean released;

    /** Something that waits for the cluster until its countdown ends. */
    interface Wait<V extends @Nullable Object> {
        V run(LongSupplier millisLeft) throws InterruptedException;
    }

    UpdateLocks(Client client, List<String> names, LockOptions options) {
        this.client = client;
        this.names = names;
        this.options = options;
        this.waitMillis = options.waitMillis;
    }

    boolean areNeeded() {
        return needed;
    }

    /** Takes those that are not held yet. No interceptor runs, so the function is treated alike with and without them. */
    void take() throws InterruptedException {
        needed = true;
        while (held.size() < names.size()) {
            LockOptions next = options.after(held, waitMillis);
            held.add(await(_ -> client.lock(names.get(held.size()), next, (_, _) -> {})));
            if (released) {
                release(MultiAcquisition.WITHDRAW_MILLIS);
                throw new UsageException(UpdateRun.ENDED);
            }
        }
    }

    /** Starts the wait for an answer. */
    LongSupplier countdown() {
        return Moment.countdown(waitMillis + Cluster.ANSWER_MILLIS);
    }

    /** Waits for the cluster, but throws StaleException if one of the held locks is lost before an answer. */
    <V extends @Nullable Object> V await(Wait<V> wait) throws InterruptedException {
        held.forEach(SessionLock::check);

        Moment began = Moment.now();
        LongSupplier left = countdown();
        try {
            return wait.run(() -> held.stream().allMatch(SessionLock::isHeld) ? left.getAsLong() : 0);
        } catch (UnavailableException e) {
            held.forEach(SessionLock::check); // a loss is no outage
            throw e;
        } finally {
            waitMillis = Math.max(waitMillis - began.age(), 0);
        }
    }

    /** Releases the locks, whose loss no longer matters. After this many milliseconds, that goes on in the background. */
    void release(long millis) {
        released = true;
        LongSupplier left = Moment.countdown(millis);
        held.forEach(lock -> lock.withdraw(left));
    }
}
