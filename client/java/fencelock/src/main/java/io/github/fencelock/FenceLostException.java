package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** The database has lost a commit of this holder. Acquire the lock again and check the data. */
public final class FenceLostException extends FencelockException {
    /** Creates an exception without a cause. */
    public FenceLostException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public FenceLostException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
