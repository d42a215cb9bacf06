package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** A newer holder has passed the fence, and this transaction wrote nothing. Acquire the lock again and reread. */
public final class StaleException extends FencelockException {
    /** Creates an exception without a cause. */
    public StaleException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public StaleException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
