package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/** A client's sessions, which are opened as they are needed. */
final class Sessions {
    static final String CLOSED = "the client is closed: create a new one";

    private static final int MAX_PREFIX_BYTES = 247;

    private final Cluster cluster;
    private final long ttlSeconds;
    private final List<Session> open = new CopyOnWriteArrayList<>();
    private final ReentrantLock opening = new ReentrantLock();
    private volatile boolean closed;

    Sessions(Cluster cluster, long ttlSeconds) {
        this.cluster = cluster;
        this.ttlSeconds = ttlSeconds;
    }

    Claim newClaim(String name, LongSupplier millisLeft) throws InterruptedException {
        while (true) {
            cluster.requireSingleCluster();
            checkOpen();

            Claim claim = claimInOpenSession(name);
            if (claim != null) {
                return claim;
            }

            if (!opening.tryLock(millisLeft.getAsLong(), MILLISECONDS)) {
                throw new UnavailableException("no member responded: check the endpoints and \"fencelock status\"");
            }
            try {
                if (open.stream().noneMatch(Session::hasRoom)) {
                    openSession(name, () -> closed ? 0 : millisLeft.getAsLong());
                }
            } catch (UnavailableException e) {
                checkOpen();
                throw e;
            } finally {
                opening.unlock();
            }
        }
    }

    private @Nullable Claim claimInOpenSession(String name) {
        for (Session session : open) {
            Claim claim = session.newClaim(name);
            if (claim != null) {
                return claim;
            }
        }
        return null;
    }

    private void openSession(String name, LongSupplier millisLeft) throws InterruptedException {
        ApiRequest request = new ApiRequest("POST", "sessions").with("ttl", ttlSeconds);
        Response response = cluster.send(request.with("prefix", prefix(name)), millisLeft);
        if (response.is("denied")) {
            String detail = response.json().getString("detail");
            throw new UsageException("the user may not take the lock " + name + ": " + detail);
        }

        Session session = new Session(cluster, response);
        cluster.recordClusterId(response.member(), response.field("cluster"));
        open.add(session);

        cluster.threads.pool.execute(() -> {
            try {
                session.keepAlive();
            } finally {
                open.remove(session);
            }
        });
    }

    /**
     * Returns where to store the session of a lock, which can hold any other lock too. Grants end with a slash, so
     * whoever may take the lock may use its name up to the last slash. That stays true if users are enabled later, or a
     * grant is narrowed.
     */
    private static String prefix(String name) {
        CharBuffer characters = CharBuffer.wrap(name);
        UTF_8.newEncoder().encode(characters, ByteBuffer.allocate(MAX_PREFIX_BYTES), true);
        return name.substring(0, name.lastIndexOf('/', characters.position() - 1) + 1);
    }

    void checkOpen() {
        if (closed) {
            throw new IllegalStateException(CLOSED);
        }
    }

    void close() {
        closed = true;
        List<Session> alive =
                open.stream().filter(session -> session.millisLeft() > 0).toList();
        alive.forEach(session -> session.end(Ending.CLIENT_CLOSED)); // notify all holders before any request

        LongSupplier millisLeft = Moment.countdown(Cluster.ANSWER_MILLIS);
        alive.forEach(session -> session.close(millisLeft));
    }
}
