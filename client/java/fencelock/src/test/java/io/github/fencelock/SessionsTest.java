package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
import com.sun.net.httpserver.HttpServer;
import java.lang.ref.WeakReference;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongSupplier;
import org.junit.jupiter.api.Test;

class SessionsTest extends ClientTestBase {
    private static final String DENIED = "{\"type\": \"#denied\", \"detail\": \"permission denied\"}";

    @Test
    void timeInSuspensionCounts() {
        Moment beforeSuspension = new Moment(System.nanoTime(), System.currentTimeMillis() - 3_600_000);
        assertThat(beforeSuspension.age()).isGreaterThanOrEqualTo(3_600_000);

        Moment beforeClockWentBack =
                new Moment(System.nanoTime() - 5_000_000_000L, System.currentTimeMillis() + 60_000);
        assertThat(beforeClockWentBack.age()).isGreaterThanOrEqualTo(5000);
    }

    @Test
    void dedupSlotsAreReused() throws Exception {
        client.unfenced().lock(name + "/taken", WAIT);

        // A slow try is sent twice. Its duplicate may withdraw its claim, and then it rightly takes another slot.
        List<Integer> numbers = numbersOfFiveClaims();
        for (int i = 0; i < 5 && Collections.frequency(numbers, 2 + 128) > 1; i++) {
            numbers = numbersOfFiveClaims();
        }
        assertThat(numbers).containsOnly(1, 2, 2 + 128, 2 + 256, 1 + 128);
    }

    /** Returns the number of each request that a new client sends for five claims. The third is a refused try. */
    private List<Integer> numbersOfFiveClaims() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock watched = proxy.client().build()) {
            RenewedLock held = watched.unfenced().lock(name + "/held", WAIT);
            watched.unfenced().lock(name, WAIT).close();
            assertThatThrownBy(() -> watched.unfenced().lock(name + "/taken", Duration.ZERO))
                    .isInstanceOf(LockedException.class);
            watched.unfenced().lock(name, WAIT).close();
            held.close();
            watched.unfenced().lock(name, WAIT).close();
        }

        return proxy.requests().stream()
                .filter(request -> request.getString("path").startsWith("/v1/locks/"))
                .map(request -> request.getString("query").replaceAll(".*request=(\\d+).*", "$1"))
                .map(Integer::valueOf)
                .toList();
    }

    @Test
    void aHolderIsToldWhenRenewalsFail() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock brief = proxy.client().ttl(Duration.ofSeconds(5)).build()) {
            RenewedLock lock = brief.unfenced().lock(name, WAIT);

            proxy.inject("hang", "PUT", "/v1/sessions/");
            assertThat(lock.ended().toCompletableFuture().get()).contains("not renewed");
            client.withLock(name, WAIT, next -> null);

            proxy.heal();
            assertThatThrownBy(lock::close).isInstanceOf(LostAtEndException.class);
            brief.unfenced().lock(name, WAIT); // in a new session
        }
    }

    /** Opens a session whose first renewal is due as soon as the test calls keepAlive. */
    private static Session openDueSession(Proxy proxy) throws InterruptedException {
        Threads threads = new Threads();
        List<URI> members = List.of(URI.create(proxy.url()));
        Cluster cluster = new Cluster(members, new Transport(threads, null, null), threads, List.of());
        Response opened = cluster.send(new ApiRequest("POST", "sessions").with("ttl", 60), Moment.countdown(60_000));

        Moment earlier = new Moment(System.nanoTime(), System.currentTimeMillis() - 20_000);
        return new Session(cluster, new Response(opened.member(), 200, opened.headers(), opened.body(), earlier));
    }

    private static RenewedLock lockIn(Session session, String name) throws InterruptedException {
        LongSupplier left = Moment.countdown(WAIT.toMillis());
        return session.newClaim(name).acquire("test", LockOptions.waitAtMost(WAIT), left, left);
    }

    /** Starts the renewals, and waits until the member has accepted one or the session has ended. */
    private static void awaitRenewal(Session session, Proxy proxy) throws Exception {
        session.cluster.threads.pool.execute(session::keepAlive);
        Rig.await("the session is renewed", () -> session.endReason() != null || hasRenewed(proxy));
    }

    private static boolean hasRenewed(Proxy proxy) {
        return proxy.requests().stream()
                .anyMatch(request -> request.getString("method").equals("PUT") && request.getInt("status") == 200);
    }

    @Test
    void aRefusedRenewalIsRetried() throws Exception {
        Proxy proxy = startProxy();
        Session session = openDueSession(proxy);

        try (RenewedLock lock = lockIn(session, name)) {
            proxy.answer(401, WRONG_PASSWORD, 1);
            awaitRenewal(session, proxy);
            lock.check();
        } finally {
            session.end(Ending.CLIENT_CLOSED);
        }
    }

    @Test
    void aRenewalEndsOnlyTheLockThatWasBroken() throws Exception {
        Proxy proxy = startProxy();
        Session session = openDueSession(proxy);

        try (RenewedLock earlier = lockIn(session, name + "/earlier")) {
            RenewedLock broken = lockIn(session, name + "/broken");
            Rig.breakLock(broken);

            proxy.inject("late-answer", "PUT", "/v1/sessions/");
            awaitRenewal(session, proxy);
            RenewedLock later = lockIn(session, name + "/later"); // which that renewal does not list
            proxy.heal();

            Rig.await("the break is noticed", () -> !broken.isHeld());
            assertThat(proxy.requests())
                    .extracting(request -> request.getString("path"))
                    .doesNotContain("/v1/verify/" + later.name());
            earlier.check();
            later.close();
        } finally {
            session.end(Ending.CLIENT_CLOSED);
        }
    }

    private static Session sessionOf(RenewedLock lock) {
        return Fields.get(lock, "session");
    }

    /** Makes the next renewal due, and waits until it has moved the deadline. */
    private static void mustRenew(Session session) throws Exception {
        Moment old = Fields.backdate(session, "renewed", 20);
        Rig.await("the session is renewed", () -> session.endReason() != null || Fields.get(session, "renewed") != old);
        assertThat(session.endReason()).isNull();
    }

    @Test
    void everyRenewalLooksForBreaks() throws Exception {
        for (int round = 0; round < 2; round++) {
            RenewedLock lock = client.unfenced().lock(name, WAIT);
            mustRenew(sessionOf(lock));

            Rig.breakLock(lock);
            mustRenew(sessionOf(lock));
            assertThat(lock.ended()).succeedsWithin(WAIT).asString().contains("broken");
        }
    }

    @Test
    void theDeadlineCountsFromWhenTheLastSuccessfulRenewalWasSent() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock slow = proxy.client().build()) {
            Session session = sessionOf(slow.unfenced().lock(name, WAIT));

            // Only the first attempt is answered, because a duplicate would rightly count from a later time.
            proxy.inject("hang", "PUT", "/v1/sessions/");
            Rig.http(
                    "POST",
                    proxy.control() + "/rules",
                    Map.of("fault", "late-answer", "method", "PUT", "count", 1, "seconds", 0.3));
            mustRenew(session);
            assertThat(Fields.<Moment>get(session, "renewed").age())
                    .as("the age of a late renewal")
                    .isGreaterThanOrEqualTo(300);

            proxy.answer("PUT", 401, WRONG_PASSWORD);
            Moment last = Fields.backdate(session, "renewed", 20);
            Rig.await(
                    "a renewal is refused",
                    () -> proxy.requests().stream().anyMatch(request -> "refuse".equals(request.getString("fault"))));
            Thread.sleep(200); // No event shows that the client has ignored the refusal.
            assertThat(session).extracting("renewed").isEqualTo(last);
        } finally {
            proxy.heal();
        }
    }

    @Test
    void unlistedClaimsAreVerifiedInEachInterval() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock slow = proxy.client().build()) {
            RenewedLock lock = slow.unfenced().lock(name, WAIT);
            Session session = sessionOf(lock);
            mustRenewAfterAnInterval(session);
            assertThat(proxy.count("GET", "/v1/verify/"))
                    .as("the verifications of a listed claim")
                    .isZero();

            proxy.answer("PUT", 200, "{\"session\": \"any\"}");
            mustRenewAfterAnInterval(session);
            mustRenew(session); // By now, the previous renewal has started its verification.
            assertThat(Fields.<Future<?>>get(session, "verifying")).succeedsWithin(WAIT);
            lock.check();

            Rig.breakLock(lock);
            mustRenewAfterAnInterval(session);
            assertThat(lock.ended()).succeedsWithin(WAIT).asString().contains("broken");
        }
    }

    /** Renews a session whose claims were last verified 30 seconds ago. */
    private static void mustRenewAfterAnInterval(Session session) throws Exception {
        Moment old = Fields.backdate(session, "verified", 30);
        mustRenew(session);
        Rig.await("the next interval has begun", () -> Fields.get(session, "verified") != old);
    }

    @Test
    void aSessionEndsOnlyWhenItIsIdleAndLeavesNothingBehind() throws Exception {
        RenewedLock lock = client.unfenced().lock(name, WAIT);
        Session session = sessionOf(lock);
        client.unfenced().lock(name + "/other", WAIT).close();

        Fields.backdate(session, "used", 3600);
        mustRenew(session); // It still holds a lock.
        lock.close();
        mustRenew(session); // It has just been used.

        Rig.await("the idle session is closed and forgotten", () -> {
            Fields.backdate(session, "used", 3600);
            return Fields.<List<?>>get(client, "sessions.open").isEmpty();
        });
        Rig.await(
                "its timer has stopped",
                () -> session.cluster.threads.timer.getQueue().isEmpty());

        mustRenew(sessionOf(client.unfenced().lock(name, WAIT)));
    }

    @Test
    void aFullSessionGainsOnePlaceForEachClaimThatEnds() throws Exception {
        RenewedLock lock = client.unfenced().lock(name, WAIT);
        Session session = sessionOf(lock);
        awaitOpenClaims(session, 1);
        while (session.hasRoom()) {
            session.newClaim(name);
        }
        assertThat(session.newClaim(name)).isNull();

        lock.close();
        Fields.<Claim>get(lock, "claim").release(); // A lost lock is released twice, too.

        Rig.await("the session has room", session::hasRoom);
        assertThat(session.newClaim(name)).isNotNull();
        assertThat(session.newClaim(name))
                .as("a second claim in one free place")
                .isNull();
    }

    private static void awaitOpenClaims(Session session, int want) throws Exception {
        AtomicInteger claims = Fields.get(session, "claims");
        Rig.await("the session counts " + want + " claims, not " + claims, () -> claims.get() == want);
    }

    @Test
    void aSessionForgetsAClaimHoweverItEnds() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock watched = proxy.client().build()) {
            RenewedLock lock = watched.unfenced().lock(name, WAIT);
            Session session = sessionOf(lock);
            watched.unfenced().lock(name + "/released", WAIT).close();
            assertThatThrownBy(() -> watched.unfenced().lock(name, Duration.ofMillis(1)))
                    .isInstanceOf(FencelockException.class);
            awaitOpenClaims(session, 1);

            Rig.breakLock(lock);
            assertThatThrownBy(() -> lock.records().get("key")).isInstanceOf(StaleException.class);
            awaitOpenClaims(session, 0);
            assertThat(session).extracting("held").isEqualTo(Set.of());

            proxy.answer(403, DENIED, 0);
            assertThatThrownBy(() -> watched.unfenced().lock(name, WAIT)).isInstanceOf(UsageException.class);
            awaitOpenClaims(session, 0);
        }
    }

    /** Runs the scheduled tasks without waiting for their time. */
    private static void runEarly(ScheduledThreadPoolExecutor executor) {
        for (Runnable task : List.copyOf(executor.getQueue())) {
            if (executor.remove(task)) {
                task.run();
            }
        }
    }

    @Test
    void aRefusedReleaseIsRetriedUntilTheSessionEnds() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock refused = proxy.client().build()) {
            RenewedLock lock = refused.unfenced().lock(name, WAIT);
            Session session = sessionOf(lock);
            var cleanup = session.cluster.threads.cleanup;
            proxy.answer("DELETE", 403, DENIED);

            lock.close();
            Rig.await("the release has been sent four times", () -> {
                runEarly(cleanup);
                return proxy.count("DELETE", "/v1/locks/") >= 4;
            });

            session.end(Ending.SESSION_GONE);
            Rig.await("the retries have stopped", () -> {
                runEarly(cleanup);
                return cleanup.getActiveCount() == 0 && cleanup.getQueue().isEmpty();
            });
        }
    }

    @Test
    void aFailureToOpenASessionBlocksNoOtherThread() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock refused = proxy.client().build()) {
            proxy.answer("POST", 401, WRONG_PASSWORD);
            assertThatThrownBy(() -> refused.unfenced().lock(name, WAIT)).isInstanceOf(UsageException.class);

            proxy.heal();
            onAnotherThread(() -> refused.unfenced().lock(name, WAIT)).close();
        }
    }

    @Test
    void aMaintenancePageIsNoAnswer() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock brief = proxy.client().ttl(Duration.ofSeconds(5)).build()) {
            TimedHold hold = brief.unfenced().tryHold(name + "/hold", WAIT).orElseThrow();
            RenewedLock lock = brief.unfenced().lock(name, WAIT);

            proxy.answer(200, "{\"id\": \"maintenance\"}", 0);
            assertThatThrownBy(() -> hold.keepFor(WAIT)).isInstanceOf(UnavailableException.class);
            assertThatThrownBy(hold::release).isInstanceOf(UnavailableException.class);

            client.unfenced().lock(name, WAIT);
            assertThat(lock.isHeld()).isFalse();
        }
    }

    @Test
    void aProxysRateLimitIsRetried() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock limited = proxy.client().build()) {
            limited.unfenced().lock(name, WAIT).close();
            proxy.answer(429, "slow down", 1);
            assertThat(limited.unfenced().lock(name, WAIT).isHeld()).isTrue();
        }
    }

    @Test
    void aClosedClientLetsGoOfItsHttpClient() throws Exception {
        client.unfenced().lock(name, WAIT);
        WeakReference<Object> http = new WeakReference<>(assertThat(client)
                .extracting("cluster.transport.connections.http")
                .isNotNull()
                .actual());

        client.close();
        Rig.await("the HttpClient is collected", () -> {
            System.gc();
            return http.refersTo(null);
        });
    }

    /** No thread renews or watches this session, as after a pause of the whole process. */
    @Test
    void theDeadlineIsComputedAtEachCall() throws Exception {
        Threads threads = new Threads();
        List<URI> members = Rig.endpoints().stream().map(URI::create).toList();
        Cluster cluster = new Cluster(members, new Transport(threads, null, null), threads, List.of());
        Response opened = cluster.send(new ApiRequest("POST", "sessions").with("ttl", 2), Moment.countdown(60_000));
        Session session = new Session(cluster, opened);
        RenewedLock lock = new SessionLock(new Claim(session, name, 1), 1, LockOptions.waitAtMost(WAIT));

        Rig.await("the local deadline has passed", () -> opened.sent().age() >= 1500);
        assertThatThrownBy(lock::check).isInstanceOf(StaleException.class);
    }

    @Test
    void aClientHoldsMoreLocksThanOneSession() throws Exception {
        List<RenewedLock> locks = new ArrayList<>();
        for (int i = 0; i < 105; i++) {
            locks.add(client.unfenced().lock(name + "/" + i, WAIT));
        }
        assertThat(locks).allMatch(RenewedLock::isHeld);

        client.close();
        awaitClaims(name + "/0", 0, 0);
        awaitClaims(name + "/104", 0, 0);
    }

    @Test
    void aResponseWhoseBodyStallsIsGivenUp() throws Exception {
        byte[] body = "{\"id\": \"1\"}".getBytes(UTF_8);
        AtomicInteger stalled = new AtomicInteger();
        HttpServer server = HttpServer.create(new InetSocketAddress(InetAddress.getByName("127.0.0.1"), 0), 0);
        server.createContext("/v1/cluster", exchange -> {
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, 100);
            exchange.getResponseBody().flush();
            stalled.incrementAndGet();
        });
        server.start();
        String address = "127.0.0.1:" + server.getAddress().getPort();

        try (Fencelock stalling = Rig.client().endpoints(address).build()) {
            assertThatThrownBy(() -> stalling.unfenced().tryLock(name)).isInstanceOf(UnavailableException.class);
            assertThat(stalled).hasPositiveValue();
        } finally {
            server.stop(0);
        }
    }

    @Test
    void anOutageDoesNotLookLikeABusyLock() {
        Proxy proxy = startProxy();
        Rig.http("DELETE", proxy.control(), Map.of());
        try (Fencelock cutOff = proxy.client().build()) {
            Task<?> hold = startTask(() -> cutOff.unfenced().tryHold(name, WAIT));
            assertThatThrownBy(() -> cutOff.unfenced().tryLock(name))
                    .isInstanceOf(UnavailableException.class)
                    .hasMessageContainingAll(proxy.url(), "check the endpoints");
            assertThatThrownBy(hold.result()::get).hasCauseInstanceOf(UnavailableException.class);
        }
    }

    @Test
    void aClusterThatWasReplacedIsAccepted() throws Exception {
        Proxy proxy = startProxy();
        JsonObject other = Rig.control("/clusters", Map.of());
        try (Fencelock moved = proxy.client().build()) {
            RenewedLock old = moved.unfenced().lock(name, WAIT);

            Rig.http(
                    "PUT",
                    proxy.control() + "/target",
                    Map.of("target", other.getArray("http").getString(0)));
            moved.withLock(name, WAIT, lock -> null);
            assertThat(old.isHeld()).isFalse();
        } finally {
            Rig.http("DELETE", other.getString("control"), Map.of());
        }
    }
}
