package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ClusterTest extends ClientTestBase {
    private static final String OTHER_CLUSTER = "{\"id\": \"other\"}";

    private final Proxy first = startProxy();
    private final Proxy second = startProxy();

    private static Cluster newCluster(Proxy... proxies) {
        Threads threads = new Threads();
        List<URI> members =
                Stream.of(proxies).map(proxy -> URI.create(proxy.url())).toList();
        return new Cluster(members, new Transport(threads, null, null), threads, List.of());
    }

    /** Returns a request that a member answers at once, without a quorum. */
    private static ApiRequest newRequest() {
        return new ApiRequest("GET", "cluster");
    }

    private static Response send(Cluster cluster) throws InterruptedException {
        return cluster.send(newRequest(), Moment.countdown(WAIT.toMillis()));
    }

    private static Response renew(Cluster cluster) throws InterruptedException {
        return cluster.sendRenewal(newRequest(), Moment.countdown(WAIT.toMillis()));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void theMemberThatRespondedLastIsPreferred(boolean renewal) throws Exception {
        Cluster cluster = newCluster(first, second);

        for (Proxy failing : List.of(first, second, first)) {
            failing.inject("refuse", "GET", "/v1/");
            Response response = renewal ? renew(cluster) : send(cluster);
            failing.heal();

            assertThat(cluster.sendOnce(newRequest()).member()).isEqualTo(response.member());
        }
    }

    @Test
    void anOutageIsNotBlamedOnThePort() throws Exception {
        Cluster cluster = newCluster(first);
        send(cluster);

        first.inject("refuse", "GET", "/v1/");
        assertThatThrownBy(() -> cluster.sendOnce(newRequest()))
                .hasMessageContaining("503")
                .hasMessageNotContaining("gRPC");
    }

    @Test
    void aPromptRenewalEndsTheCongestionOfASlowOne() throws Exception {
        Cluster cluster = newCluster(first);
        Fields.set(cluster, "congested", true);

        Rig.await("renewals are hedged eagerly again", () -> {
            renew(cluster); // A busy machine may need several tries for a prompt one.
            return !Fields.<Boolean>get(cluster, "congested");
        });
    }

    @Test
    void eachRenewalWithTwoSilentAttemptsReconnects() throws Exception {
        Cluster cluster = newCluster(first);

        for (int outage = 0; outage < 2; outage++) {
            send(cluster);
            Object old = Fields.get(cluster.transport, "connections.http");
            first.inject("hang", "GET", "/v1/");

            Task<?> renewal = startTask(() -> renew(cluster));
            try {
                Rig.await(
                        "the connections are replaced", () -> Fields.get(cluster.transport, "connections.http") != old);
            } finally {
                first.heal();
            }
            assertThat(renewal.result()).succeedsWithin(WAIT);
        }
    }

    @Test
    void onlyARenewalIsSentWhileAllSlotsAreTaken() throws Exception {
        Cluster cluster = newCluster(first);
        Semaphore slots = Fields.get(cluster, "otherLimiter.free");
        Fields.set(Fields.get(cluster, "otherLimiter"), "total", RequestLimiter.MAX);
        slots.drainPermits();

        assertThatNoException().isThrownBy(() -> renew(cluster));
        assertThatThrownBy(() -> cluster.send(newRequest(), Moment.countdown(50)))
                .isInstanceOf(UnavailableException.class);
        assertThat(slots.availablePermits()).as("the free slots").isZero();
    }

    @Test
    void waitersLeaveTheirSlotsToOtherClaims() throws Exception {
        try (Fencelock waiter = first.client().build()) {
            Fields.set(
                    Fields.get(waiter, "cluster.claimLimiter"),
                    "total",
                    RequestLimiter.MAX); // so that no slots are added
            for (int i = 0; i < RequestLimiter.MIN; i++) {
                String busy = name + "/" + i;
                client.unfenced().lock(busy, WAIT);
                startTask(() -> waiter.unfenced().lock(busy, WAIT.multipliedBy(2)));
                awaitClaims(busy, 1, 1);
            }

            Semaphore free = Fields.get(waiter, "cluster.claimLimiter.free");
            Rig.await("the slots are free again", () -> free.availablePermits() == RequestLimiter.MIN);
        }
    }

    private static void wantNothingInUse(Cluster cluster, String after) throws Exception {
        Rig.await(
                "no timer is left after " + after,
                () -> cluster.threads.timer.getQueue().isEmpty());
        assertThat(freeSlots(cluster)).as("the free slots after %s", after).isEqualTo(freeSlots(newCluster()));
    }

    private static int freeSlots(Cluster cluster) {
        return Fields.<Semaphore>get(cluster, "otherLimiter.free").availablePermits()
                + Fields.<Semaphore>get(cluster, "claimLimiter.free").availablePermits();
    }

    @Test
    void aRequestLeavesNeitherItsSlotNorATimerBehind() throws Exception {
        Cluster cluster = newCluster(first);
        first.inject("hang", "GET", "/v1/");
        assertThatThrownBy(() -> cluster.send(newRequest(), Moment.countdown(100)))
                .isInstanceOf(UnavailableException.class);
        wantNothingInUse(cluster, "a timeout");

        first.heal();
        send(cluster);
        wantNothingInUse(cluster, "an answer");
    }

    @Test
    void anAbandonedPollFreesItsSlotOnceAndClosesItsConnection() throws Exception {
        ApiRequest poll = new ApiRequest("POST", "locks/a");
        poll.waitMillis = () -> 3_600_000;

        try (var server = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            Cluster cluster = newCluster(new Proxy("http://127.0.0.1:" + server.getLocalPort(), ""));
            var caller = startTask(() -> cluster.send(poll, poll.waitMillis));

            server.setSoTimeout((int) WAIT.toMillis());
            try (Socket connection = server.accept()) {
                connection.setSoTimeout(server.getSoTimeout());
                connection.getInputStream().read();

                caller.thread().interrupt();
                assertThatThrownBy(caller.result()::get).hasCauseInstanceOf(InterruptedException.class);
                wantNothingInUse(cluster, "a poll");
                assertThatNoException()
                        .as("reading until the client closes the connection")
                        .isThrownBy(connection.getInputStream()::readAllBytes);
            }
        }
    }

    @Test
    void silenceBeforeAPollCausesNoDuplicate() throws Exception {
        Rig.http(
                "POST",
                first.control() + "/rules",
                Map.of("fault", "late-answer", "path", "/v1/locks/", "seconds", 0.6));

        Rig.await(
                "a poll stays at its member",
                () -> { // A busy machine may need several tries.
                    Cluster cluster = newCluster(first, second);
                    Map<URI, Probe> probes = Fields.get(cluster, "probes");
                    Fields.backdate(probes.get(URI.create(first.url())), "answered", 3600);
                    ApiRequest poll = new ApiRequest("GET", "locks/" + name);
                    poll.waitMillis = WAIT::toMillis;

                    cluster.send(poll, Moment.countdown(WAIT.toMillis()));
                    return poll.unanswered.get() == 0;
                });
    }

    @Test
    void aMemberThatMissedTheSurveyIsRefusedUntilItBelongsToTheCluster() throws Exception {
        Cluster cluster = newCluster(first, second);
        second.inject("refuse", "GET", "/v1/");
        cluster.requireSingleCluster();
        send(cluster);

        second.answer("GET", 200, OTHER_CLUSTER);
        Fields.set(cluster, "preferred", 1);
        for (int attempt = 0; attempt < 2; attempt++) {
            assertThatThrownBy(() -> cluster.sendOnce(newRequest())).hasMessageContaining("another cluster");
        }
        assertThatThrownBy(cluster::requireSingleCluster).hasMessageContaining("two clusters");

        second.heal();
        Rig.await("the corrected endpoints are accepted", () -> catchThrowable(cluster::requireSingleCluster) == null);
    }

    @Test
    void allMembersAreAskedAgainAfterEachReplacement() throws Exception {
        Cluster cluster = newCluster(first, second);
        Map<URI, String> ids = Fields.get(cluster, "ids");

        for (String id : List.of("original", "restored", "restored again")) {
            first.answer("GET", 200, "{\"id\": \"" + id + "\"}");
            second.answer("GET", 200, "{\"id\": \"" + id + "\"}");
            cluster.recordClusterId(URI.create(first.url()), id);
            assertThat(cluster).extracting("id").isEqualTo(id);

            assertThatNoException().isThrownBy(cluster::requireSingleCluster);
            Rig.await("both members have named their cluster", () -> ids.size() == 2);
            assertThat(ids.values()).containsExactly(id, id);
        }
    }

    @Test
    void anOpeningThatNobodyAnswersStaysOpenAndSlowsDuplicatesDown() throws Exception {
        try (var server = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            Cluster cluster = newCluster(new Proxy("http://127.0.0.1:" + server.getLocalPort(), ""));
            ApiRequest opening = new ApiRequest("POST", "sessions");
            assertThatThrownBy(() -> cluster.send(opening, Moment.countdown(Cluster.ANSWER_MILLIS)))
                    .isInstanceOf(UnavailableException.class);
            assertThat(Fields.<Long>get(cluster, "hedging.delayMillis")).isEqualTo(2 * Hedging.MIN_MILLIS);

            try (Socket connection = server.accept()) {
                connection.setSoTimeout(500);
                assertThatThrownBy(connection.getInputStream()::readAllBytes)
                        .isInstanceOf(SocketTimeoutException.class);
            }
        }
    }
}
