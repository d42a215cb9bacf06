package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** The base class of this library's failures. Each subclass calls for a different response from the caller. */
public class FencelockException extends RuntimeException {
    /** Creates an exception without a cause. */
    public FencelockException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public FencelockException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
