package io.github.fencelock;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscribers;
import java.security.NoSuchAlgorithmException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/**
 * An HttpClient that is replaced when the certificates change, or when it has stopped working.
 *
 * <p>An HttpClient never recovers if its selector thread dies, as after an OutOfMemoryError. Depending on the JDK, its
 * requests then fail or hang, which looks like an outage. So does a pool of connections that a firewall has dropped.
 * The client is therefore replaced if a request must be repeated after a second without any response. That time doubles
 * until the current client has a response, so that a real outage creates few clients, and slow handshakes get the time
 * that they need.
 */
final class Connections {
    private static final long SILENCE_MILLIS = 1000; // so that a try has a duplicate left for the new client

    private final Threads threads;
    private final @Nullable String peerName; // what certificates must name, instead of the URL's host

    // These fields are guarded by this.
    private @Nullable HttpClient http;
    private @Nullable SSLContext context; // that http was created for
    private @Nullable Moment silentSince; // when the first request after the last response was sent
    private long maxSilenceMillis = SILENCE_MILLIS;

    Connections(Threads threads, @Nullable String peerName) {
        this.threads = threads;
        this.peerName = peerName;
    }

    /**
     * Sends a request. If the returned future is canceled or fails, the connection is closed. A null context stands for
     * the JVM's default.
     *
     * <p>The future of sendAsync completes in the common pool, which the application may saturate. So the response is
     * taken from the body handler instead. A failure has no such shortcut, and looks like silence while that pool is
     * full. An urgent request must not depend on the pool at all, so it uses a thread.
     */
    CompletableFuture<Response> send(URI member, HttpRequest request, @Nullable SSLContext tls, boolean urgent) {
        HttpClient client = open(tls);
        noteRequest();

        Moment sent = Moment.now();
        CompletableFuture<Response> reply = new CompletableFuture<>();
        BodyHandler<Boolean> handler = head -> BodySubscribers.mapping(BodySubscribers.ofByteArray(), body -> {
            noteResponse(client);
            return reply.complete(new Response(member, head.statusCode(), head.headers(), body, sent));
        });

        if (urgent) {
            sendOnThread(client, request, handler, reply);
        } else {
            sendAsync(client, request, handler, reply);
        }
        return reply;
    }

    private static void sendAsync(
            HttpClient client, HttpRequest request, BodyHandler<?> handler, CompletableFuture<Response> reply) {
        CompletableFuture<?> pending = client.sendAsync(request, handler);
        pending.whenComplete((response, failure) -> {
            if (failure != null) {
                reply.completeExceptionally(failure);
            }
        });

        reply.whenComplete((response, failure) -> {
            if (failure == null) {
                pending.complete(null); // or the JDK would start a task to do so
            } else {
                pending.cancel(true);
            }
        });
    }

    private void sendOnThread(
            HttpClient client, HttpRequest request, BodyHandler<?> handler, CompletableFuture<Response> reply) {
        Future<?> task = threads.pool.submit(() -> {
            try {
                client.send(request, handler);
            } catch (IOException | InterruptedException | RuntimeException e) {
                reply.completeExceptionally(e);
            }
        });

        reply.whenComplete((response, failure) -> {
            if (failure != null) {
                task.cancel(true);
            }
        });
    }

    private synchronized void noteRequest() {
        if (silentSince == null) {
            silentSince = Moment.now();
        }
    }

    private synchronized void noteResponse(HttpClient client) {
        silentSince = null;
        if (client == http) { // otherwise the client was replaced too soon, and its successor must not be
            maxSilenceMillis = SILENCE_MILLIS;
        }
    }

    /** Reconnects if no request has been answered for too long. */
    synchronized void reconnectIfSilent() {
        if (silentSince != null && silentSince.age() >= maxSilenceMillis) {
            maxSilenceMillis *= 2;
            reconnect();
        }
    }

    /** Makes further requests use new connections. The old ones and their thread end after the requests in flight. */
    synchronized void reconnect() {
        if (http != null) {
            http.shutdown();
        }
        http = null;
        silentSince = null;
    }

    /** Returns a client for these certificates. The connections of a replaced one close when it is collected. */
    synchronized HttpClient open(@Nullable SSLContext tls) {
        if (http == null || tls != context) {
            http = newClient(tls != null ? tls : defaultContext());
            context = tls;
        }
        return http;
    }

    /** With HTTP/2, long polls would use up the streams of the one connection, which renewals need too. */
    private HttpClient newClient(SSLContext tls) {
        HttpClient.Builder builder = HttpClient.newBuilder()
                .version(HttpClient.Version.HTTP_1_1)
                .proxy(HttpClient.Builder.NO_PROXY)
                .executor(threads.pool);
        if (peerName == null) {
            return builder.sslContext(tls).build();
        }

        SSLContext named = NamedPeerContext.of(tls, peerName);
        return builder.sslContext(named)
                .sslParameters(named.getDefaultSSLParameters())
                .build();
    }

    private static SSLContext defaultContext() {
        try {
            return SSLContext.getDefault();
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("the JVM has no default SSLContext: check its javax.net.ssl properties", e);
        }
    }
}
