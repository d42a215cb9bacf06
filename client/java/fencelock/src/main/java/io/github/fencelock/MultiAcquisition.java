package io.github.fencelock;

import io.github.fencelock.internal.Names;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/** One call of {@code withLocks}. It nests calls of {@code withLock}, so interceptors and stand-ins see each lock. */
final class MultiAcquisition<T extends @Nullable Object, E extends Exception> {
    private static final int MAX_LOCKS = 100; // as in Go; each lock takes some of the thread's stack
    static final long WITHDRAW_MILLIS = 1000; // how long a call that has failed waits for its releases

    private final Fencelock client;
    private final List<String> names; // in the caller's order
    private final LockOptions options;
    private final CheckedFunction<LockSet, T, E> work;
    private final LongSupplier waitLeft;

    private final NavigableSet<String> pending;
    private final Map<String, RenewedLock> held = new HashMap<>();
    private final List<SessionLock> taken = new ArrayList<>(); // the same locks in order, unless they are stand-ins
    private boolean started; // the work has been called
    private @Nullable LostAtEndException loss;

    MultiAcquisition(Fencelock client, List<String> names, LockOptions options, CheckedFunction<LockSet, T, E> work) {
        this.client = client;
        this.names = List.copyOf(names);
        this.options = options;
        this.work = Objects.requireNonNull(work, "work");
        this.waitLeft = Moment.countdown(options.waitMillis);
        this.pending = Names.sorted(this.names, MAX_LOCKS);
    }

    @SuppressWarnings("unchecked") // a CheckedFunction cannot declare both E and InterruptedException
    T run() throws E, InterruptedException {
        T result;
        try {
            result = runWithPending();
        } catch (StaleException e) {
            throw started ? e : new StaleException("the work has not run, because " + e.getMessage(), e);
        } catch (InterruptedException | RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw (E) e;
        }

        if (loss != null) {
            throw loss;
        }
        return result;
    }

    /** Acquires the locks that are not held yet, and runs the work under them. */
    private @Nullable T runWithPending() throws Exception {
        try {
            return pending.isEmpty() ? runWork() : runWithNext();
        } catch (Throwable failure) {
            if (!started) {
                withdraw();
            }
            throw failure;
        }
    }

    private @Nullable T runWithNext() throws Exception {
        String name = pending.pollFirst();
        try {
            return client.withLock(name, options.after(taken, Math.max(waitLeft.getAsLong(), 0)), lock -> {
                held.put(name, lock);
                if (lock instanceof SessionLock real) {
                    real.suspendLimits();
                    taken.add(real);
                }
                return runWithPending();
            });
        } catch (LostAtEndException e) {
            loss = e; // the outer calls would take it as a sign that the work was cut short
            return null;
        }
    }

    private T runWork() throws E, InterruptedException {
        if (taken.stream().skip(1).anyMatch(SessionLock::hasWaited)) {
            findBreaks(taken.subList(0, taken.size() - 1));
        }

        List<RenewedLock> locks = names.stream().map(held::get).toList();
        locks.forEach(RenewedLock::check);
        taken.forEach(SessionLock::restartLimits);
        started = true;
        return work.apply(new HeldLocks(locks));
    }

    /** Ends the locks that were broken, which otherwise only a renewal would find. */
    private static void findBreaks(List<SessionLock> locks) throws InterruptedException {
        LongSupplier left = Moment.countdown(SessionLock.VERIFY_MILLIS);
        for (SessionLock lock : locks) {
            lock.verify(left.getAsLong());
        }
    }

    /** Releases the locks of a call that has failed. In an outage, each withLock would wait for its own release. */
    private void withdraw() {
        LongSupplier left = Moment.countdown(WITHDRAW_MILLIS);
        taken.forEach(lock -> lock.withdraw(left));
        taken.clear();
    }
}
