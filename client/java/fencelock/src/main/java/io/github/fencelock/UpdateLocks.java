package io.github.fencelock;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * The locks of one update, which it takes only when it needs them, and what is left of its wait.
 *
 * <p>Any thread of the update's function may try them, but only one does so at a time. The caller's thread waits for them
 * between two runs. It also releases them, possibly while a thread that the function has left behind is still trying.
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

    /** Waits for the locks, unless they are held. No interceptor runs, so the function is treated alike with and without them. */
    void take() throws InterruptedException {
        for (String name : names.subList(held.size(), names.size())) {
            LockOptions next = options.after(held, waitMillis);
            held.add(await(_ -> client.lock(name, next, (_, _) -> {})));
        }
    }

    /** Takes all the locks without waiting for anybody, or else keeps none. */
    boolean tryTake() throws InterruptedException {
        boolean taken = false;
        long releaseMillis = MultiAcquisition.WITHDRAW_MILLIS;
        try {
            for (String name : names) {
                SessionLock lock = await(_ -> client.lockIfFree(name, options.after(held, 0)));
                if (lock == null) {
                    return false;
                }
                held.add(lock);
            }
            taken = !released;
            return taken;
        } catch (UnavailableException e) {
            releaseMillis = 0;
            if (waitMillis == 0) {
                throw e;
            }
            return false; // the rest of the wait may outlast the outage
        } finally {
            if (!taken) {
                withdraw(releaseMillis);
                held.clear();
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
        withdraw(millis);
    }

    private void withdraw(long millis) {
        LongSupplier left = Moment.countdown(millis);
        held.forEach(lock -> lock.withdraw(left));
    }
}
