package io.github.fencelock;

/** Someone else held the lock until the wait ended. Retry later. */
public final class LockedException extends FencelockException {
    /** Creates an exception with a message. */
    public LockedException(String message) {
        super(message);
    }
}
