package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** A write may or may not have been applied. Read before you repeat it. */
public final class UncertainException extends FencelockException {
    /** Creates an exception without a cause. */
    public UncertainException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public UncertainException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
