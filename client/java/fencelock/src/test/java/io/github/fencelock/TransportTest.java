package io.github.fencelock;

import static io.github.fencelock.ClientTestBase.startProxy;
import static io.github.fencelock.ClientTestBase.startTask;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

@Isolated("it counts the threads of the whole JVM")
class TransportTest {
    private static final long HOUR_MILLIS = 3_600_000;

    private final Transport transport = new Transport(new Threads(), null, null);
    private final Semaphore slots = Fields.get(transport, "slots");
    private final int allSlots = slots.availablePermits();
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

    /** Makes an attempt whose timers do not fire during the test. */
    private static Response attempt(Transport transport, String url) throws Exception {
        return transport.attempt(URI.create(url), new Request("GET", "cluster"), HOUR_MILLIS, () -> HOUR_MILLIS, null);
    }

    private void wantNothingInUse(String after) {
        Threads threads = Fields.get(transport, "threads");
        assertThat(slots.availablePermits())
                .as("the free slots after %s", after)
                .isEqualTo(allSlots);
        assertThat(threads.timer.getQueue()).as("the timers after %s", after).isEmpty();
    }

    @Test
    void anAttemptLeavesNeitherItsSlotNorATimerBehind() throws Exception {
        var proxy = startProxy();
        proxy.inject("hang", "GET", "/v1/");
        var caller = startTask(() -> attempt(transport, proxy.url()));
        Rig.await("the request hangs", () -> !proxy.requests().isEmpty());
        assertThat(slots.availablePermits()).isEqualTo(allSlots - 1);

        caller.thread().interrupt();
        assertThatThrownBy(caller.result()::get).hasCauseInstanceOf(InterruptedException.class);
        wantNothingInUse("an interrupt");

        proxy.heal();
        attempt(transport, proxy.url());
        wantNothingInUse("an answer");

        proxy.inject("lose-request", "GET", "/v1/");
        assertThatThrownBy(() -> attempt(transport, proxy.url())).isInstanceOf(IOException.class);
        wantNothingInUse("a broken connection");
    }

    @Test
    void anAbandonedPollFreesItsSlotOnceAndClosesItsConnection() throws Exception {
        Request poll = new Request("POST", "locks/a");
        poll.waitMillis = () -> HOUR_MILLIS;
        Probe probe = new Probe(Runnable::run, () -> true);

        try (var server = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            URI silent = URI.create("http://127.0.0.1:" + server.getLocalPort());
            var caller = startTask(() -> transport.attempt(silent, poll, HOUR_MILLIS, () -> HOUR_MILLIS, probe));

            server.setSoTimeout((int) Rig.TIMEOUT.toMillis());
            try (Socket connection = server.accept()) {
                connection.setSoTimeout(server.getSoTimeout());
                connection.getInputStream().read();
                Rig.await("the waiting poll has freed its slot", () -> slots.availablePermits() == allSlots);

                caller.thread().interrupt();
                assertThatThrownBy(caller.result()::get).hasCauseInstanceOf(InterruptedException.class);
                wantNothingInUse("a poll");
                assertThatNoException()
                        .as("reading until the client closes the connection")
                        .isThrownBy(connection.getInputStream()::readAllBytes);
            }
        }
    }

    @Test
    void silenceBeforeAPollDoesNotEndIt() throws Exception {
        var proxy = startProxy();
        proxy.inject("late-answer", "GET", "/v1/");
        Request poll = new Request("GET", "cluster");
        poll.waitMillis = () -> HOUR_MILLIS;

        var asked = new AtomicBoolean();
        Probe probe = new Probe(question -> asked.set(true), () -> true);
        Fields.backdate(probe, "answered", 7200);
        var caller = startTask(
                () -> transport.attempt(URI.create(proxy.url()), poll, HOUR_MILLIS, () -> HOUR_MILLIS, probe));

        Rig.await("the poll has consulted the probe", asked::get);
        proxy.heal();
        assertThat(caller.result()).succeedsWithin(Rig.TIMEOUT);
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
            HttpClient http = Fields.get(secure, "http");
            assertThat(http.sslContext()).isSameAs(renewed);

            attempt(secure, member);
            assertThat(secure).extracting("http").isSameAs(http);
        }
    }

    @Test
    void aRequestAfterTheCloseLeavesNoHttpClient() throws Exception {
        transport.close();

        attempt(transport, member);

        assertThat(transport).extracting("http").isNull();
    }
}
