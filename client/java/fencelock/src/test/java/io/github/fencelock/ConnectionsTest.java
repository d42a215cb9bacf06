package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class ConnectionsTest {
    private final List<HttpServer> servers = new ArrayList<>();

    // Connections are identified by their two ends.
    private final Set<List<InetSocketAddress>> seen = ConcurrentHashMap.newKeySet();
    private final Set<List<InetSocketAddress>> dead = ConcurrentHashMap.newKeySet();

    private URI startMember() throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/", this::answerUnlessDead);
        server.start();
        servers.add(server);
        return URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    }

    private void answerUnlessDead(HttpExchange exchange) throws IOException {
        var connection = List.of(exchange.getLocalAddress(), exchange.getRemoteAddress());
        seen.add(connection);
        if (dead.contains(connection)) {
            return;
        }

        byte[] body = "{\"id\": \"cluster\"}".getBytes(UTF_8);
        exchange.sendResponseHeaders(200, body.length);
        exchange.getResponseBody().write(body);
        exchange.close();
    }

    @AfterEach
    void stopMembers() {
        servers.forEach(server -> server.stop(0));
    }

    /** After slow responses, a try has time for only one duplicate. */
    @Test
    void aTryGetsPastDeadConnectionsAfterASlowSpell() throws Exception {
        Threads threads = new Threads();
        List<URI> members = List.of(startMember(), startMember(), startMember());
        Cluster cluster = new Cluster(members, new Transport(threads, null, null), threads, List.of());
        cluster.requireSingleCluster();
        Rig.await("each member has a connection", () -> seen.size() >= members.size());

        Fields.set(Fields.get(cluster, "hedging"), "delayMillis", Hedging.MAX_MILLIS);
        dead.addAll(seen);

        // The time ends just before the second duplicate, so that a stall of the machine does not fail the test.
        Response response =
                cluster.send(new ApiRequest("GET", "cluster"), Moment.countdown(2 * Hedging.MAX_MILLIS - 100));
        assertThat(response.status()).isEqualTo(200);
    }

    /** Returns whether the client is replaced after so many seconds without a response. */
    private static boolean reconnectsAfter(Connections connections, int seconds) throws ReflectiveOperationException {
        HttpClient before = connections.open(null);
        Fields.backdate(connections, "silentSince", seconds);
        connections.reconnectIfSilent();
        return connections.open(null) != before;
    }

    @Test
    void theToleratedSilenceDoublesDuringAnOutageAndIsResetByAResponse() throws Exception {
        URI member = startMember();
        Connections connections = new Connections(new Threads(), null);

        for (int outage = 1; outage <= 2; outage++) {
            for (int seconds = 1; seconds <= 64; seconds *= 2) {
                assertThat(reconnectsAfter(connections, seconds))
                        .as("a new client after %d s of outage %d", seconds, outage)
                        .isTrue();
            }
            assertThat(reconnectsAfter(connections, 64)).isFalse();

            HttpRequest request = HttpRequest.newBuilder(member).build();
            connections.send(member, request, null, true).join();
            assertThat(Fields.<Moment>get(connections, "silentSince")).isNull();
        }
    }

    @Test
    void aLateResponseToAReplacedClientGivesItsSuccessorMoreTime() throws Exception {
        Connections connections = new Connections(new Threads(), null);
        try (var member = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            URI url = URI.create("http://127.0.0.1:" + member.getLocalPort());
            var reply = connections.send(url, HttpRequest.newBuilder(url).build(), null, true);

            try (Socket slow = member.accept()) {
                slow.getInputStream().read();
                assertThat(reconnectsAfter(connections, 1)).isTrue();
                slow.getOutputStream().write("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".getBytes(UTF_8));
                reply.join();
            }
        }

        assertThat(Fields.<Long>get(connections, "maxSilenceMillis")).isEqualTo(2000);
    }
}
