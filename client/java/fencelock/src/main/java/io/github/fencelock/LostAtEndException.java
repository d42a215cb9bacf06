package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/**
 * The work ran to its end, but the lock had been lost by then. Whatever a fence has accepted stays.
 *
 * <p>This is not a {@link StaleException}, so that code which retries after one does not repeat finished work. The cause
 * is a {@code StaleException} that says why the lock was lost.
 *
 * <p>If it ends the work of an enclosing {@code withLock}, that call throws {@link UncertainException} instead.
 */
public final class LostAtEndException extends FencelockException {
    /** Creates an exception without a cause. */
    public LostAtEndException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public LostAtEndException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
