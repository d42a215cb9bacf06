package io.github.fencelock;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.security.NoSuchAlgorithmException;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/**
 * An HttpClient that is replaced when the certificates change, or when it has stopped working.
 *
 * <p>An HttpClient never recovers if its selector thread dies, as after an OutOfMemoryError. Depending on the JDK, its
 * requests then fail or hang, which looks like an outage. So it is replaced if a request fails after a few seconds
 * without any response. That time doubles until there is a response, so that a real outage creates few clients.
 */
final class Connections {
    private static final long SILENCE_MILLIS = 3000;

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

    /** Waits for the response until the thread is interrupted. A null context stands for the JVM's default. */
    HttpResponse<byte[]> send(HttpRequest request, @Nullable SSLContext tls) throws IOException, InterruptedException {
        HttpClient client = open(tls);
        noteRequest();
        try {
            HttpResponse<byte[]> response = client.send(request, HttpResponse.BodyHandlers.ofByteArray());
            noteResponse();
            return response;
        } catch (IOException | InterruptedException | RuntimeException e) {
            noteFailure(client);
            throw e;
        }
    }

    private synchronized void noteRequest() {
        if (silentSince == null) {
            silentSince = Moment.now();
        }
    }

    private synchronized void noteResponse() {
        silentSince = null;
        maxSilenceMillis = SILENCE_MILLIS;
    }

    private synchronized void noteFailure(HttpClient client) {
        if (client == http && silentSince != null && silentSince.age() >= maxSilenceMillis) {
            maxSilenceMillis *= 2;
            reconnect();
        }
    }

    /** Makes further requests use new connections. The old ones and their thread end after the requests in flight. */
    synchronized void reconnect() {
        if (http instanceof AutoCloseable closeable) { // before Java 21, that is left to the garbage collector
            threads.pool.submit(() -> {
                closeable.close();
                return null;
            });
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
