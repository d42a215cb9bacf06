package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** The fence stayed busy, so the work has not run. Retry later. */
public final class ConflictException extends FencelockException {
    /** Creates an exception without a cause. */
    public ConflictException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public ConflictException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
