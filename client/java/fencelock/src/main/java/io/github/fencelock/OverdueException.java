package io.github.fencelock;

/** The lock was given up at one of the limits in its {@link LockOptions}. Find out why the work hung. */
public final class OverdueException extends LostException {
    /** Creates an exception with a message. */
    public OverdueException(String message) {
        super(message);
    }
}
