package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpTimeoutException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;

/**
 * The attempts of one request, and the member and time of the next one. Only the caller's thread uses it.
 *
 * <p>Each attempt runs on a thread of its own. So a slow one stays open beside its duplicate, and the caller keeps its
 * deadline whatever an attempt is stuck in.
 */
final class Attempts {
    private static final long PAUSE_MILLIS = 50; // before a member that has failed is asked again
    private static final int MAX_DOUBLINGS = 3;

    /** Sends the request to one member. */
    interface Sender {
        Response send(URI member) throws IOException, InterruptedException;
    }

    /** How an attempt at a member has ended: with a response, or else with a failure. */
    private record Outcome(
            int index,
            @Nullable Response response,
            @Nullable IOException failure) {}

    private final List<URI> members;
    private final int first;
    private final Threads threads;
    private final Sender sender;

    private final List<Future<?>> tasks = new ArrayList<>();
    private final BlockingQueue<Outcome> outcomes = new LinkedBlockingQueue<>();
    private int open;
    private int failed;

    private final Moment began = Moment.now(); // the times below count from here
    private final long[] ready; // when each member may be asked again
    private long due; // when the next attempt may begin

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
    URI start(long timeoutMillis, long delayMillis, long repeatMillis) {
        int index = nextIndex();
        long now = began.age();
        due = now + delayMillis;
        ready[index] = now + repeatMillis;

        if (cause == null) {
            failure = members.get(index) + ": no answer";
        }

        open++;
        tasks.removeIf(Future::isDone);
        tasks.add(threads.start(timeoutMillis, () -> outcomes.add(run(index))));
        return members.get(index);
    }

    private Outcome run(int index) {
        try {
            return new Outcome(index, sender.send(members.get(index)), null);
        } catch (IOException e) {
            return new Outcome(index, null, e);
        } catch (InterruptedException e) {
            return new Outcome(index, null, new HttpTimeoutException("request timed out"));
        } catch (RuntimeException e) {
            return new Outcome(index, null, new IOException(e));
        }
    }

    /** Makes the next attempt due as soon as a member is ready for it. */
    void skipDelay() {
        due = 0;
    }

    /** Waits for a response. Returns null if an attempt fails, the next one is due, or maxMillis have passed. */
    @Nullable
    Response await(long maxMillis) throws InterruptedException {
        Outcome outcome = outcomes.poll(Math.min(millisUntilDue(), maxMillis), MILLISECONDS);
        if (outcome == null) {
            return null;
        }
        if (outcome.response != null) {
            return outcome.response;
        }

        if (isTls(outcome.failure) || !isTls(cause)) { // a timeout or a reset says less than a TLS alert
            failure = members.get(outcome.index) + ": " + outcome.failure;
            cause = outcome.failure;
        }

        skipDelay();
        ready[outcome.index] = began.age() + (PAUSE_MILLIS << Math.min(failed, MAX_DOUBLINGS));
        open--;
        failed++;
        return null;
    }

    /** Ends the open attempts, which closes their connections. */
    void cancel() {
        tasks.forEach(task -> task.cancel(true));
    }

    /** After a response, gives the other attempts some time to finish. */
    void cancelAfter(long millis) {
        if (open > 1) {
            threads.after(millis, this::cancel);
        }
    }

    /** Returns the error for a request that got no response. */
    UnavailableException unavailable(Optional<String> lookupFailure) {
        String cure = isTls(cause)
                ? "check the CA, the client's certificate and the scheme of the endpoints, "
                        + "and renew an expired certificate with \"fencelock cert create --renew\""
                : "check the endpoints and \"fencelock status\"";
        String lookup = lookupFailure
                .map(text -> "; " + text + ", so check the name server too")
                .orElse("");
        return new UnavailableException("no member responded (" + failure + "): " + cure + lookup, cause);
    }

    private static boolean isTls(@Nullable Throwable failure) {
        return failure != null && (failure instanceof SSLException || isTls(failure.getCause()));
    }
}
