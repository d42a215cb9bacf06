package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** The fence is not installed, or is used wrongly. The message explains how to fix the program or the setup. */
public final class FenceException extends FencelockException {
    /** Creates an exception without a cause. */
    public FenceException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public FenceException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
