package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpTimeoutException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.LongSupplier;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;

/**
 * The attempts of one request, and the member and time of the next one. Only the caller's thread uses it.
 *
 * <p>The caller starts each attempt and checks its response, but does not block in any one of them. So a slow attempt
 * stays open beside its duplicate without a thread, and the caller keeps its deadline even if HttpClient is stuck.
 */
final class Attempts {
    private static final long PAUSE_MILLIS = 50; // before a member that has failed is asked again
    private static final int MAX_DOUBLINGS = 3;

    // A thread that wakes later than this shows that the process is short of processor time. Less than that is normal
    // under a container's limit, which works in such periods.
    private static final long MAX_LAG_MILLIS = 100;
    private static final int LAG_FACTOR = 4; // a response passes about as many threads
    private static final long MAX_POSTPONEMENT_MILLIS = 2500; // leaves a try the time to get past a hung member

    /** Begins the next exchange with one member. */
    interface Sender {
        Exchange send(URI member) throws IOException, InterruptedException;
    }

    /** An attempt at the member with this index, and its current exchange. */
    private record Attempt(int index, LongSupplier millisLeft, Exchange exchange) {}

    private final List<URI> members;
    private final int first;
    private final Threads threads;
    private final Sender sender;

    private final List<Future<?>> replies = new ArrayList<>();
    private final BlockingQueue<Attempt> completed = new LinkedBlockingQueue<>();
    private int open;
    private int failed;

    private final Moment began = Moment.now(); // the times below count from here
    private final long[] ready; // when each member may be asked again
    private long due; // when the next attempt may begin
    private long postponable; // how much later than planned that may yet be

    private String failure = "no time was left";
    private @Nullable IOException cause;

    /** The first attempt goes to the member at the index first. */
    Attempts(List<URI> members, int first, Threads threads, Sender sender) {
        this.members = members;
        this.first = first;
        this.threads = threads;
        this.sender = sender;
        this.ready = new long[members.size()];
    }

    /** Returns how many attempts have begun and not failed. */
    int open() {
        return open;
    }

    /** Reports whether the next attempt is a duplicate or a retry. */
    boolean hasBegun() {
        return open + failed > 0;
    }

    boolean isDue() {
        return millisUntilDue() <= 0;
    }

    private long millisUntilDue() {
        return Math.max(due, ready[nextIndex()]) - began.age();
    }

    /** Returns the member that is ready first. Ties are broken in round-robin order. */
    private int nextIndex() {
        int found = first;
        for (int n = 1; n < ready.length; n++) {
            int index = (first + n) % ready.length;
            if (ready[index] < ready[found]) {
                found = index;
            }
        }
        return found;
    }

    /**
     * Starts the next attempt, and returns its member. Unless it fails, a duplicate is due after delayMillis, but not
     * at the same member before repeatMillis.
     */
    URI start(long timeoutMillis, long delayMillis, long repeatMillis) throws InterruptedException {
        int index = nextIndex();
        long now = began.age();
        due = now + delayMillis;
        postponable = MAX_POSTPONEMENT_MILLIS;
        ready[index] = now + repeatMillis;

        if (cause == null) {
            failure = members.get(index) + ": no answer";
        }

        open++;
        send(index, Moment.countdown(timeoutMillis));
        return members.get(index);
    }

    /** Enforces the timeout itself, because that of HttpClient omits the body, and dies with the selector thread. */
    private void send(int index, LongSupplier millisLeft) throws InterruptedException {
        Attempt attempt = new Attempt(index, millisLeft, exchangeWith(members.get(index)));
        CompletableFuture<Response> reply = attempt.exchange.reply();
        replies.removeIf(Future::isDone);
        replies.add(reply);

        Future<?> timeout = threads.after(
                millisLeft.getAsLong(),
                () -> reply.completeExceptionally(new HttpTimeoutException("request timed out")));
        reply.whenComplete((response, error) -> {
            timeout.cancel(false);
            completed.add(attempt);
        });
    }

    private Exchange exchangeWith(URI member) throws InterruptedException {
        try {
            return sender.send(member);
        } catch (IOException | RuntimeException e) {
            return new Exchange(CompletableFuture.failedFuture(e), response -> false);
        }
    }

    /** Makes the next attempt due as soon as a member is ready for it. */
    void skipDelay() {
        due = 0;
        postponable = 0;
    }

    /**
     * Delays a duplicate if the process has noticed late that it is due. The response may then be here already, and a
     * duplicate would only add to the lag.
     */
    void postponeIfLagging() {
        long lag = -millisUntilDue();
        if (lag > MAX_LAG_MILLIS && postponable > 0) {
            long more = Math.min(LAG_FACTOR * lag, postponable);
            postponable -= more;
            due = began.age() + more;
        }
    }

    /** Waits for a response. Returns null if an attempt fails, the next one is due, or maxMillis have passed. */
    @Nullable
    Response await(long maxMillis) throws InterruptedException {
        LongSupplier millisLeft = Moment.countdown(Math.min(millisUntilDue(), maxMillis));

        while (true) {
            Attempt attempt = completed.poll(millisLeft.getAsLong(), MILLISECONDS);
            if (attempt == null) {
                return null;
            }

            try {
                Response response = attempt.exchange.finish();
                if (response != null) {
                    return response;
                }
            } catch (IOException | RuntimeException e) {
                recordFailure(attempt.index, e instanceof IOException error ? error : new IOException(e));
                return null;
            }

            send(attempt.index, attempt.millisLeft);
        }
    }

    private void recordFailure(int index, IOException error) {
        // A timeout or a reset says less than a TLS alert, or than another member that does not know the request.
        boolean unknownElsewhere = cause instanceof ApiLevel.UnknownPath unknown
                && !unknown.response.member().equals(members.get(index));
        if (isTls(error) || !isTls(cause) && !unknownElsewhere) {
            failure = members.get(index) + ": " + error;
            cause = error;
        }

        skipDelay();
        ready[index] = began.age() + (PAUSE_MILLIS << Math.min(failed, MAX_DOUBLINGS));
        open--;
        failed++;
    }

    /** Ends the open attempts, which closes their connections. */
    void cancel() {
        replies.forEach(reply -> reply.cancel(true));
    }

    /** Gives the attempts that are still open some time to finish. */
    void cancelAfter(long millis) {
        if (open > 1) {
            threads.after(millis, this::cancel);
        }
    }

    /** Returns the error for a request that got no response. reached says whether a member has ever answered the client. */
    UnavailableException unavailable(Optional<String> lookupFailure, boolean reached) {
        String cure = isTls(cause)
                ? "check the CA, the client's certificate and the scheme of the endpoints, "
                        + "and renew an expired certificate with \"fencelock cert create --renew\""
                : "check the endpoints and \"fencelock status\"";
        if (!reached && mayBeAnotherPort(cause)) {
            cure += "; the HTTP API's port is 2382 by default, while 2379 is for gRPC and 2380 for peers";
        }
        String lookup = lookupFailure
                .map(text -> "; " + text + ", so check the name server too")
                .orElse("");
        return new UnavailableException("no member responded (" + failure + "): " + cure + lookup, cause);
    }

    /** Reports whether something has accepted the connection, but has not answered as a member does. */
    private static boolean mayBeAnotherPort(@Nullable IOException failure) {
        return failure != null && !(failure instanceof ConnectException || failure instanceof HttpTimeoutException);
    }

    private static boolean isTls(@Nullable Throwable failure) {
        return failure != null && (failure instanceof SSLException || isTls(failure.getCause()));
    }
}
