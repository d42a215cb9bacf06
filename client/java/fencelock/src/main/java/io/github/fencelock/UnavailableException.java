package io.github.fencelock;

import org.jspecify.annotations.Nullable;

/** No member responded in time. Retry, and if that does not help, check the endpoints and the TLS settings. */
public final class UnavailableException extends FencelockException {
    /** Creates an exception without a cause. */
    public UnavailableException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public UnavailableException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
