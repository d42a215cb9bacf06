package io.github.fencelock;

/** The thread would wait for a lock that it holds itself. Pass the lock to the inner code instead. */
public final class ReentrantException extends FencelockException {
    /** Creates an exception with a message. */
    public ReentrantException(String message) {
        super(message);
    }
}
