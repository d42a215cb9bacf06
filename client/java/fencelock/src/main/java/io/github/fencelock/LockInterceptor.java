package io.github.fencelock;

/**
 * Connects a client to a framework, as the Spring module does to fence transactions. It runs on the caller's thread. It
 * takes no part in an update, whose function never gets the locks.
 */
public interface LockInterceptor {
    /** Called before any attempt to acquire a lock or a hold, and may refuse it by throwing an exception. */
    void beforeLock(String name);

    /** Called instead of {@link #beforeLock} if {@link #enter} will follow, so that it can refuse more. */
    default void beforeFencedLock(String name) {
        beforeLock(name);
    }

    /** Called by {@code withLock} before the work. If it throws, the work does not run and the lock is released. */
    Scope enter(TokenHolder holder);

    /** What {@link #enter} has set up. */
    interface Scope extends AutoCloseable {
        /** Called after the work has returned or thrown, and before the lock is released. */
        @Override
        void close();
    }
}
