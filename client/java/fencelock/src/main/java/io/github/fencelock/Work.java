package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/**
 * Code that runs under a lock or behind a fence.
 *
 * @param <A> what the code is given, such as the lock
 * @param <T> its result; code that has none returns null
 * @param <E> the checked exception that it may throw, which reaches the caller unchanged
 */
@FunctionalInterface
public interface Work<A, T extends @Nullable Object, E extends Exception> {
    /** Does the work. */
    T run(A argument) throws E;
}
