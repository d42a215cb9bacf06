package io.github.fencelock;

import java.io.IOException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.jspecify.annotations.Nullable;

/**
 * An HTTP request in flight, and the check that its response must pass. No thread waits for it. Canceling the reply, or
 * completing it with an exception, closes the connection.
 */
record Exchange(CompletableFuture<Response> reply, Check check) {
    /** Runs on the caller's thread, so it may block briefly. */
    interface Check {
        /** Returns true to accept the response, or false if the attempt must start over at the same member. */
        boolean accepts(Response response) throws IOException, InterruptedException;
    }

    /** Returns this exchange with a further check, which runs only if the earlier ones have accepted the response. */
    Exchange and(Check next) {
        return new Exchange(reply, response -> check.accepts(response) && next.accepts(response));
    }

    /** Waits for the response and checks it. Returns null if the attempt must start over. */
    @Nullable
    Response finish() throws IOException, InterruptedException {
        try {
            Response response = reply.get();
            return check.accepts(response) ? response : null;
        } catch (ExecutionException e) {
            throw e.getCause() instanceof IOException failure ? failure : new IOException(e.getCause());
        }
    }
}
