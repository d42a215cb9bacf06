package io.github.fencelock;

/** The ID of a {@link Request} is stored with another input. Nothing was written. Give each request an ID of its own. */
public final class IDReusedException extends FencelockException {
    /** Creates an exception with a message. */
    public IDReusedException(String message) {
        super(message);
    }
}
