package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;

/** A client's threads. They end when they are idle, so the pools are never shut down and never reject a task. */
final class Threads {
    static final System.Logger LOG = System.getLogger("io.github.fencelock");

    /** Starts each task at once. */
    final Executor pool = Executors.newCachedThreadPool(Threads::daemon);

    /** Runs tasks that never block. */
    final ScheduledThreadPoolExecutor timer = scheduler(1);

    /** Runs releases, of which thousands may be due at once. */
    final ScheduledThreadPoolExecutor cleanup = scheduler(16);

    Future<?> after(long millis, Runnable task) {
        return timer.schedule(task, millis, MILLISECONDS);
    }

    /** Logs on another thread, because a log handler may block. */
    void warn(String message) {
        pool.execute(() -> LOG.log(System.Logger.Level.WARNING, message));
    }

    private static ScheduledThreadPoolExecutor scheduler(int size) {
        ScheduledThreadPoolExecutor executor = new ScheduledThreadPoolExecutor(size, Threads::daemon);
        executor.setRemoveOnCancelPolicy(true);
        executor.setKeepAliveTime(10, SECONDS);
        executor.allowCoreThreadTimeOut(true);
        return executor;
    }

    private static Thread daemon(Runnable task) {
        Thread thread = new Thread(null, task, "fencelock", 0, false); // without the caller's inheritable thread-locals
        thread.setDaemon(true);
        return thread;
    }
}
