package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;

/**
 * Sends requests to the members of one cluster.
 *
 * <p>Every request is safe to repeat, so there is no hedging. Instead, an attempt has a short timeout, which doubles with
 * each round of the members.
 */
final class Cluster {
    /** How long a caller waits for an answer that it cannot do without. */
    static final long ANSWER_MILLIS = 5000;

    private static final long ATTEMPT_MILLIS = 1000;
    private static final long PAUSE_MILLIS = 50; // between rounds
    private static final int MAX_DOUBLINGS = 3;

    final Threads threads;
    final Transport transport;
    private final List<URI> members;
    private final Map<URI, String> ids = new ConcurrentHashMap<>(); // the cluster ID that each member reported
    private volatile @Nullable String id; // the first of them; only members that reported it get requests
    private final AtomicReference<@Nullable Survey> survey = new AtomicReference<>();
    private volatile int preferred; // the member that responded last

    /** One round of asking all members for their cluster. */
    private record Survey(CountDownLatch pending, LongSupplier millisLeft) {}

    Cluster(List<URI> members, Transport transport, Threads threads) {
        this.members = members;
        this.transport = transport;
        this.threads = threads;
    }

    /** Returns the first response that is not a member's failure, or throws UnavailableException when no time is left. */
    Response send(Request request, LongSupplier millisLeft) throws InterruptedException {
        String failure = "no time was left";
        IOException cause = null;
        int first = preferred;
        for (int n = 0; millisLeft.getAsLong() > 0; n++) {
            int index = (first + n) % members.size();
            int backoff = 1 << Math.min(n / members.size(), MAX_DOUBLINGS);
            URI member = members.get(index);
            try {
                if (!ids.containsKey(member)) {
                    identify(member, ATTEMPT_MILLIS * backoff, millisLeft);
                }
                if (!ids.getOrDefault(member, "").equals(id)) {
                    throw new IOException("it belongs to another cluster");
                }
                Response response = transport.attempt(member, request, ATTEMPT_MILLIS * backoff, millisLeft);
                if (response.status() >= 500 && !response.is("full")) {
                    throw new IOException(response.detail());
                }
                preferred = index;
                return response;
            } catch (IOException e) {
                if (isTls(e) || !isTls(cause)) { // a timeout or a reset says less than a TLS alert
                    failure = member + ": " + e;
                    cause = e;
                }
            }
            if ((n + 1) % members.size() == 0) {
                Thread.sleep(Math.max(Math.min(PAUSE_MILLIS * backoff, millisLeft.getAsLong()), 0));
            }
        }
        String cure = isTls(cause)
                ? "check the CA, the client's certificate and the scheme of the endpoints, "
                        + "and renew an expired certificate with \"fencelock cert create --renew\""
                : "check the endpoints and \"fencelock status\"";
        throw new UnavailableException("no member responded (" + failure + "): " + cure, cause);
    }

    /** Sends a request even if the thread is interrupted, and keeps the thread's interrupt status. */
    Response sendUninterruptibly(Request request, LongSupplier millisLeft) {
        boolean interrupted = Thread.interrupted();
        try {
            while (true) {
                try {
                    return send(request, millisLeft);
                } catch (InterruptedException e) {
                    interrupted = true;
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    private static boolean isTls(@Nullable Throwable failure) {
        return failure != null && (failure instanceof SSLException || isTls(failure.getCause()));
    }

    /** Refuses endpoints of two clusters, which would each grant the lock. It does not wait long for a silent member. */
    void requireSingleCluster() throws InterruptedException {
        Survey current = survey.get();
        if (current == null) {
            current = new Survey(new CountDownLatch(members.size()), Moment.countdown(ATTEMPT_MILLIS));
            if (!survey.compareAndSet(null, current)) {
                requireSingleCluster();
                return;
            }
            askAll(current.pending);
        }
        current.pending.await(current.millisLeft.getAsLong(), MILLISECONDS);
        if (Set.copyOf(ids.values()).size() > 1) {
            survey.compareAndSet(current, null); // the endpoints may be fixed by the next call
            throw new FencelockException("the endpoints belong to two clusters, so list those of only one: " + ids);
        }
    }

    private void askAll(CountDownLatch pending) {
        for (URI member : members) {
            threads.pool.execute(() -> {
                try {
                    identify(member, ANSWER_MILLIS, () -> ANSWER_MILLIS);
                } catch (IOException | InterruptedException e) {
                    // The member is asked again before it gets a request.
                } finally {
                    pending.countDown();
                }
            });
        }
    }

    private void identify(URI member, long timeoutMillis, LongSupplier millisLeft)
            throws IOException, InterruptedException {
        Request request = new Request("GET", "cluster");
        request.urgent = true;
        request.anonymous = true;
        Response response = transport.attempt(member, request, timeoutMillis, millisLeft);
        if (response.status() != 200) {
            throw new IOException(response.detail());
        }
        note(member, response.field("id"));
    }

    /** Records a member's cluster. If that has changed, as after a restore, all members have to be asked again. */
    synchronized void note(URI member, String named) {
        if (!ids.getOrDefault(member, named).equals(named)) {
            ids.clear();
            survey.set(null);
        }
        if (ids.isEmpty()) {
            id = named;
        }
        ids.put(member, named);
    }
}
