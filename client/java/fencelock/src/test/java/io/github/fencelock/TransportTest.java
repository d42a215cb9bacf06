package io.github.fencelock;

import static io.github.fencelock.ClientTestBase.awaitClaims;
import static io.github.fencelock.ClientTestBase.onAnotherThread;
import static io.github.fencelock.ClientTestBase.startProxy;
import static io.github.fencelock.ClientTestBase.startTask;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.fencelock.ClientTestBase.Proxy;
import io.github.fencelock.ClientTestBase.Task;
import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpTimeoutException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicReference;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

@Isolated("it counts the threads of the whole JVM, and fills its common pool")
class TransportTest {
    private final Transport transport = new Transport(new Threads(), null, null);
    private final String member = Rig.endpoints().get(0);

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

    @Test
    void waitersNeedNoThreadsBesidesTheirOwn() throws Exception {
        int waiters = 60;
        List<Task<?>> tasks = new ArrayList<>();

        try (Fencelock client = Rig.client().build()) {
            // One at a time, so that no burst of responses grows the pool. Only a few waiters for one lock would poll.
            for (int i = 0; i < waiters; i++) {
                String name = Rig.lockName();
                client.unfenced().lock(name, Rig.TIMEOUT);
                tasks.add(startTask(() -> client.unfenced().lock(name, Rig.TIMEOUT)));
                awaitClaims(name, 1, 1);
            }

            ThreadPoolExecutor pool = Fields.get(client, "cluster.threads.pool");
            assertThat(pool.getActiveCount()).as("the busy threads").isLessThan(waiters / 2);
        } finally {
            tasks.forEach(task -> task.thread().interrupt());
        }
    }

    @Test
    void aRenewalNoticesAFailureWhileTheCommonPoolIsFull() throws Exception {
        Proxy proxy = startProxy();
        proxy.inject("lose-request", "PUT", "/v1/");
        Cluster cluster = new Cluster(List.of(URI.create(proxy.url())), transport, new Threads(), List.of());

        Semaphore done = new Semaphore(0);
        int size = ForkJoinPool.getCommonPoolParallelism();
        for (int i = 0; i < size; i++) {
            ForkJoinPool.commonPool().execute(done::acquireUninterruptibly);
        }

        try {
            Rig.await("the error names the broken connection", () -> {
                ApiRequest renewal = new ApiRequest("PUT", "sessions/1");
                Throwable error = catchThrowable(() -> cluster.sendRenewal(renewal, Moment.countdown(500)));
                return error.getCause() != null && !(error.getCause() instanceof HttpTimeoutException);
            });
        } finally {
            done.release(size);
        }
    }

    private static Response attempt(Transport transport, String url) throws Exception {
        return transport.send(URI.create(url), new ApiRequest("GET", "cluster")).finish();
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

        Rig.await("the HttpClient is dropped", () -> Fields.get(transport, "connections.http") == null);
    }
}
