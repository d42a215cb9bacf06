package io.github.fencelock;

/** The login is missing or wrong, or the user may not use this lock. */
public final class DeniedException extends FencelockException {
    /** Creates an exception with a message. */
    public DeniedException(String message) {
        super(message);
    }
}
