package io.github.fencelock;

import io.github.fencelock.internal.LazyResults;
import io.github.fencelock.internal.Names;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * One call of {@code updateAll} or {@code updateOnce}.
 *
 * <p>The function first runs without the locks, and a member commits its changes only if nobody holds or wants them, and
 * nobody has written since the first read. Otherwise the call takes the locks, and runs the function in the same way with
 * their sequencers. It does that after an outage too, because the wait for a lock outlasts one.
 */
final class Update<T extends @Nullable Object, E extends Exception> {
    private static final long RERUN_MILLIS = 10_000; // under the locks, only a writer with the same token can conflict
    private static final long PAUSE_MILLIS = 20; // between those runs

    /** The update whose function this thread is running, on any client. */
    private static final ThreadLocal<@Nullable Update<?, ?>> RUNNING = new ThreadLocal<>();

    private final Client client;
    private final List<String> names; // in the order in which they are taken
    private final LockOptions options;
    private final @Nullable Request once;
    private final CheckedFunction<Txs, T, E> function;

    /** The function's value, or else the stored result of a repeat. */
    record Result<T extends @Nullable Object>(@Nullable T value, byte @Nullable [] stored) {}

    /** If there is a request, the function must return a byte array that nobody else has. */
    Update(
            Client client,
            List<String> names,
            @Nullable Request once,
            Duration wait,
            CheckedFunction<Txs, T, E> function) {
        if (RUNNING.get() != null) {
            throw new UsageException("an update inside another would commit again in each run of the outer function: "
                    + "pass all the locks to one call of updateAll");
        }

        this.client = client;
        this.names = List.copyOf(Names.sorted(names, RecordStore.MAX_LOCKS));
        this.options = LockOptions.waitAtMost(wait);
        this.once = once;
        this.function = Objects.requireNonNull(function, "function");

        if (once != null && !names.contains(once.lock())) {
            throw new IllegalArgumentException(
                    "the request belongs to " + once.lock() + ": pass that name to updateOnce too");
        }
    }

    /** Reports whether this thread is inside the function of a client's update of a lock. */
    static boolean isRunning(Client client, String name) {
        Update<?, ?> running = RUNNING.get();
        return running != null && running.client == client && running.names.contains(name);
    }

    Result<T> run() throws E, InterruptedException {
        names.forEach(client::refuseReentry);
        client.prepare();

        UpdateRun unlocked = new UpdateRun(client, names, List.of(), once);
        Result<T> result = attempt(unlocked);
        if (result != null) {
            return result;
        }

        long waitMillis = options.waitMillis;
        if (unlocked.failure() instanceof UnavailableException outage) {
            waitMillis -= Cluster.ANSWER_MILLIS;
            if (waitMillis <= 0) {
                throw outage;
            }
        }
        return runLocked(Moment.countdown(waitMillis));
    }

    /** Takes the locks without the interceptors, so that the function is treated alike with and without contention. */
    private Result<T> runLocked(LongSupplier waitLeft) throws E, InterruptedException {
        List<SessionLock> locks = new ArrayList<>();
        try {
            for (String name : names) {
                LockOptions next = options.after(locks, Math.max(waitLeft.getAsLong(), 0));
                locks.add(client.lock(name, next, (interceptor, ignored) -> {}));
            }

            LongSupplier rerunLeft = Moment.countdown(RERUN_MILLIS);
            do {
                Result<T> result = attempt(new UpdateRun(client, names, locks, once));
                if (result != null) {
                    return result;
                }
                Thread.sleep(PAUSE_MILLIS);
            } while (rerunLeft.getAsLong() > 0);

            throw new FencelockException("nothing was written, because someone else keeps writing under " + names
                    + " with this update's token: retry");
        } finally {
            // The commit has decided the outcome, so it no longer matters whether a lock was lost.
            LongSupplier left = Moment.countdown(MultiAcquisition.WITHDRAW_MILLIS);
            locks.forEach(lock -> lock.withdraw(left));
        }
    }

    /** Makes one run, and returns null if the update has to start over. */
    private @Nullable Result<T> attempt(UpdateRun run) throws E, InterruptedException {
        try {
            byte[] stored = run.storedResult();
            if (stored != null) {
                return new Result<>(null, stored);
            }

            T value = apply(run);
            run.commit(once == null ? null : (byte[]) value);
            return new Result<>(value, null);
        } catch (Exception e) {
            if (e instanceof InterruptedException || !run.mustStartOver()) {
                throw e;
            }
            return null;
        }
    }

    private T apply(UpdateRun run) throws E {
        RUNNING.set(this);
        try {
            return LazyResults.refuse(function.apply(run), names.get(0));
        } finally {
            RUNNING.remove();
            run.end();
        }
    }
}
