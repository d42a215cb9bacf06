package io.github.fencelock;

import static io.github.fencelock.ClientTestBase.onAnotherThread;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.net.URI;
import java.net.http.HttpClient;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

@Isolated("it counts the threads of the whole JVM")
class TransportTest {
    private final Transport transport = new Transport(new Threads(), null, null);
    private final String member = Rig.endpoints().get(0);

    /** With up to two cores, the JDK would start a thread to complete each asynchronous request. */
    @Test
    void locksStartFewThreads() throws Exception {
        ThreadMXBean threads = ManagementFactory.getThreadMXBean();
        long before = threads.getTotalStartedThreadCount();

        try (Fencelock client = Rig.client().build()) {
            for (int i = 0; i < 100; i++) {
                client.runWithLock(Rig.lockName(), Rig.TIMEOUT, lock -> {});
            }
        }

        assertThat(threads.getTotalStartedThreadCount() - before).isLessThan(100);
    }

    private static Response attempt(Transport transport, String url) throws Exception {
        return transport.attempt(URI.create(url), new Request("GET", "cluster"));
    }

    private static List<Thread> selectorThreads() {
        return Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> thread.getName().endsWith("-SelectorManager"))
                .toList();
    }

    @Test
    void callsEndAndTheClientRecoversEachTimeItsSelectorThreadDies() throws Exception {
        List<Thread> others = selectorThreads();
        try (Fencelock client = Rig.client().build()) {
            for (int death = 0; death < 2; death++) {
                awaitPing(client);
                List<Thread> own = selectorThreads().stream()
                        .filter(thread -> !others.contains(thread))
                        .toList();
                assertThat(own).as("the client's selector threads").isNotEmpty();

                for (Thread selector : own) {
                    selector.interrupt();
                    selector.join();
                }
            }
            awaitPing(client);
        }
    }

    private static void awaitPing(Fencelock client) throws Exception {
        Rig.await("a ping succeeds", () -> onAnotherThread(() -> catchThrowable(client::ping)) == null);
    }

    @Test
    void connectionsAreKeptUntilEachChangeOfCertificates() throws Exception {
        var current = new AtomicReference<>(SSLContext.getDefault());
        Transport secure = new Transport(new Threads(), null, current::get);

        for (int change = 0; change < 2; change++) {
            SSLContext renewed = SSLContext.getInstance("TLS");
            renewed.init(null, null, null);
            current.set(renewed);

            attempt(secure, member);
            HttpClient http = Fields.get(secure, "connections.http");
            assertThat(http.sslContext()).isSameAs(renewed);

            attempt(secure, member);
            assertThat(secure).extracting("connections.http").isSameAs(http);
        }
    }

    @Test
    void aRequestAfterTheCloseLeavesNoHttpClient() throws Exception {
        transport.close();

        attempt(transport, member);

        assertThat(transport).extracting("connections.http").isNull();
    }
}
