package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.grack.nanojson.JsonObject;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

@Execution(ExecutionMode.CONCURRENT)
class ResolverTest {
    private static final Resolver.NameService FAILING = host -> {
        throw new UnknownHostException(host);
    };

    private final Threads threads = new Threads();
    private final ApiRequest request = new ApiRequest("GET", "cluster");
    private volatile Resolver.NameService names = FAILING;

    @Test
    void theLatestAddressIsUsedDuringEachOutage() throws Exception {
        Resolver resolver = new Resolver("member", host -> names.lookUp(host), threads.pool);
        assertThat(resolver.fallback()).isNull();

        for (String text : List.of("192.0.2.1", "192.0.2.2")) {
            InetAddress address = InetAddress.getByName(text);
            names = host -> address;
            Rig.await("the name is used", () -> resolver.fallback() == null && resolver.failure() == null);

            names = FAILING;
            Rig.await("the address is used", () -> address.equals(resolver.fallback()));
        }
    }

    @Test
    void aSilentNameServerBlocksOneThreadAndNoRequest() throws Exception {
        Semaphore answers = new Semaphore(1);
        names = host -> {
            answers.acquireUninterruptibly();
            return InetAddress.getLoopbackAddress();
        };
        Resolver resolver = new Resolver("member", names, threads.pool);

        Rig.await("a lookup hangs", () -> resolver.fallback() != null && answers.hasQueuedThreads());
        assertThat(resolver.fallback()).isEqualTo(InetAddress.getLoopbackAddress());
        assertThat(answers.getQueueLength()).as("the open lookups").isOne();
        answers.release();
    }

    /** Returns a transport that has found the member at 127.0.0.1, and cannot look it up any more. */
    private Transport afterOutage(URI member, PemFiles tls) throws Exception {
        AtomicBoolean answered = new AtomicBoolean();
        Resolver.NameService once =
                host -> answered.getAndSet(true) ? FAILING.lookUp(host) : InetAddress.getByName("127.0.0.1");
        Transport transport = new Transport(threads, null, tls, once);

        Rig.await("a lookup fails", () -> {
            catchThrowable(() -> transport.send(member, request).finish());
            return transport.lookupFailure().orElse("").contains("UnknownHostException");
        });
        return transport;
    }

    /** The member's certificate has both localhost and 127.0.0.1. */
    @Test
    void theCertificateAtTheLastAddressMustHaveTheName() throws Exception {
        JsonObject cluster = Rig.control("/clusters", Map.of("tls", true));
        try {
            String url = cluster.getArray("http").getString(0);
            PemFiles tls = new PemFiles(Path.of(cluster.getString("ca")), null, null);

            URI right = URI.create(url.replace("127.0.0.1", "localhost"));
            assertThat(afterOutage(right, tls).send(right, request).finish().status())
                    .isEqualTo(200);

            URI wrong = URI.create(url.replace("127.0.0.1", "member.invalid"));
            Transport transport = afterOutage(wrong, tls);
            assertThatThrownBy(() -> transport.send(wrong, request).finish())
                    .hasStackTraceContaining("matching member.invalid");
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void theErrorNamesTheLookup() {
        try (Fencelock client = Rig.client().endpoints("member.invalid").build()) {
            assertThatThrownBy(client::ping)
                    .isInstanceOf(UnavailableException.class)
                    .hasMessageContaining("the lookup of member.invalid failed");
        }
    }
}
