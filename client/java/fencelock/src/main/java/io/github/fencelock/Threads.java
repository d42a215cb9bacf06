package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.lang.reflect.Method;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicInteger;
import org.jspecify.annotations.Nullable;

/** A client's threads. They end when they are idle, so the pools are never shut down and never reject a task. */
final class Threads {
    static final System.Logger LOG = System.getLogger("io.github.fencelock");

    // These methods of Thread are null before Java 21.
    private static final @Nullable Method IS_VIRTUAL = threadMethod("isVirtual");
    private static final @Nullable Method START_VIRTUAL = threadMethod("startVirtualThread", Runnable.class);

    /** Starts each task at once. */
    final ExecutorService pool = Executors.newCachedThreadPool(daemons("worker"));

    /** Runs tasks that never block. */
    final ScheduledThreadPoolExecutor timer = scheduler("timer", 1);

    /** Runs releases, of which thousands may be due at once. */
    final ScheduledThreadPoolExecutor cleanup = scheduler("cleanup", 16);

    Future<?> after(long millis, Runnable task) {
        return timer.schedule(task, millis, MILLISECONDS);
    }

    /**
     * Starts a task at once, and interrupts it after the timeout. Its thread is virtual if the caller's is, so that
     * thousands of virtual waiters need no platform threads.
     */
    Future<?> start(long timeoutMillis, Runnable work) {
        TimedTask task = new TimedTask(work, timeoutMillis);
        try {
            if (IS_VIRTUAL != null && START_VIRTUAL != null && (boolean) IS_VIRTUAL.invoke(Thread.currentThread())) {
                START_VIRTUAL.invoke(null, task);
            } else {
                pool.execute(task);
            }
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException("start a virtual thread", e);
        }
        return task;
    }

    private final class TimedTask extends FutureTask<@Nullable Void> {
        private final long timeoutMillis;

        TimedTask(Runnable work, long timeoutMillis) {
            super(work, null);
            this.timeoutMillis = timeoutMillis;
        }

        @Override
        public void run() {
            Future<?> timeout = after(timeoutMillis, () -> cancel(true));
            try {
                super.run();
            } finally {
                timeout.cancel(false);
            }
        }
    }

    private static @Nullable Method threadMethod(String name, Class<?>... parameters) {
        try {
            return Thread.class.getMethod(name, parameters);
        } catch (NoSuchMethodException e) {
            return null;
        }
    }

    /** Logs on another thread, because a log handler may block. */
    void warn(String message) {
        pool.execute(() -> LOG.log(System.Logger.Level.WARNING, message));
    }

    private static ScheduledThreadPoolExecutor scheduler(String role, int size) {
        ScheduledThreadPoolExecutor executor = new ScheduledThreadPoolExecutor(size, daemons(role));
        executor.setRemoveOnCancelPolicy(true);
        executor.setKeepAliveTime(10, SECONDS);
        executor.allowCoreThreadTimeOut(true);
        return executor;
    }

    private static ThreadFactory daemons(String role) {
        AtomicInteger count = new AtomicInteger();
        return task -> {
            String name = "fencelock-" + role + "-" + count.incrementAndGet();
            Thread thread = new Thread(null, task, name, 0, false); // inherits no thread-locals
            thread.setDaemon(true);
            return thread;
        };
    }
}
