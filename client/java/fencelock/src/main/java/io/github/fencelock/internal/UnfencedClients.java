package io.github.fencelock.internal;

import java.util.Map;
import java.util.WeakHashMap;
import org.jspecify.annotations.Nullable;

/**
 * The open clients that were built without a {@link ThreadFence}. The Spring module refuses a bean that builds one. It
 * could not find the client by looking at the bean, which may wrap it in any way.
 */
public final class UnfencedClients {
    private static final Map<Object, Build> OPEN = new WeakHashMap<>();
    private static long builds;

    private record Build(Thread thread, long number) {}

    private UnfencedClients() {}

    public static synchronized void add(Object client) {
        OPEN.put(client, new Build(Thread.currentThread(), ++builds));
    }

    public static synchronized void remove(Object client) {
        OPEN.remove(client);
    }

    public static synchronized boolean exist() {
        return !OPEN.isEmpty();
    }

    public static synchronized boolean contains(@Nullable Object client) {
        return OPEN.containsKey(client);
    }

    /** Returns the present moment, for {@link #builtSince}. */
    public static synchronized long mark() {
        return builds;
    }

    /** Reports whether this thread has built such a client since the mark. */
    public static synchronized boolean builtSince(long mark) {
        return OPEN.values().stream().anyMatch(build -> build.number > mark && build.thread == Thread.currentThread());
    }
}
