package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** The lock is no longer held. What was committed stays, so acquire the lock again and read before you redo anything. */
public class LostException extends FencelockException {
    /** Creates an exception without a cause. */
    public LostException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public LostException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
