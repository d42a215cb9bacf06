package io.github.fencelock.internal;

/** Marks the interceptor that fences a thread's transactions. See {@link UnfencedClients}. */
public interface ThreadFence {}
