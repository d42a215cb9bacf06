package io.github.fencelock;

import io.github.fencelock.internal.Names;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.TreeSet;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/** One call of {@code withLocks}. It nests calls of {@code withLock}, so interceptors and stand-ins see each lock. */
final class MultiAcquisition<T extends @Nullable Object, E extends Exception> {
    private static final int MAX_LOCKS = 100; // as in Go; each lock takes some of the thread's stack

    private final Fencelock client;
    private final List<String> names; // in the caller's order
    private final LockOptions options;
    private final CheckedFunction<List<RenewedLock>, T, E> work;
    private final LongSupplier waitLeft;

    private final NavigableSet<String> pending = new TreeSet<>(Names.ORDER);
    private final Map<String, RenewedLock> held = new HashMap<>();
    private @Nullable LostAtEndException loss;

    MultiAcquisition(
            Fencelock client, List<String> names, LockOptions options, CheckedFunction<List<RenewedLock>, T, E> work) {
        this.client = client;
        this.names = List.copyOf(names);
        this.options = options;
        this.work = Objects.requireNonNull(work, "work");
        this.waitLeft = Moment.countdown(options.waitMillis);

        if (names.isEmpty() || names.size() > MAX_LOCKS) {
            throw new IllegalArgumentException("pass the names of 1 to " + MAX_LOCKS + " locks, not " + names.size());
        }
        for (String name : names) {
            Names.check(name);
            if (!pending.add(name)) {
                throw new IllegalArgumentException(name + " is named twice: pass each name only once");
            }
        }
    }

    @SuppressWarnings("unchecked") // a CheckedFunction cannot declare both E and InterruptedException
    T run() throws E, InterruptedException {
        T result;
        try {
            result = runWithPending();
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
        String name = pending.pollFirst();
        if (name == null) {
            return runWork();
        }

        try {
            return client.withLock(name, options.withWaitMillis(Math.max(waitLeft.getAsLong(), 0)), lock -> {
                held.put(name, lock);
                return runWithPending();
            });
        } catch (LostAtEndException e) {
            loss = e; // the outer calls would take it as a sign that the work was cut short
            return null;
        }
    }

    private T runWork() throws E {
        List<RenewedLock> locks = names.stream().map(held::get).toList();
        for (RenewedLock lock : locks) {
            lock.check(); // it may have been lost during the wait for a later one
            lock.progress();
        }
        return work.apply(locks);
    }
}
