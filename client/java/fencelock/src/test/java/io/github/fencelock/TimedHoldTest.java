package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledFuture;
import java.util.function.LongSupplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class TimedHoldTest extends ClientTestBase {
    private static final Duration HOUR = Duration.ofHours(1);

    /** Returns when the client will release a hold, so that a test need not wait for that. */
    private static Duration timeLeft(TimedHold hold) {
        var millisLeft =
                (LongSupplier) assertThat(hold).extracting("millisLeft").actual();
        return Duration.ofMillis(millisLeft.getAsLong());
    }

    @Test
    void aHoldOutlivesItsClient() throws Exception {
        TimedHold hold;
        try (Fencelock other = Rig.client().build()) {
            hold = other.unfenced().tryHold(name, HOUR).orElseThrow();
        }
        assertThat(client.unfenced().tryHold(name, HOUR)).isEmpty();
        assertThat(client.unfenced().tryLock(name)).isEmpty();

        Thread.currentThread().interrupt();
        hold.release();
        assertThat(Thread.interrupted()).isTrue();
        assertThat(claims(name)).containsExactly(0, 0);

        assertThatThrownBy(hold::check).isInstanceOf(StaleException.class);
        assertThat(hold.keepFor(HOUR)).isFalse();
        hold.release();
    }

    @Test
    void aShortenedHoldEndsOnTimeAndNoSooner() throws Exception {
        TimedHold hold = client.unfenced().tryHold(name, HOUR).orElseThrow();
        Moment start = Moment.now();

        assertThat(hold.keepFor(Duration.ofMillis(2500))).isTrue();
        client.withLock(name, WAIT, next -> assertThat(start.age()).isGreaterThanOrEqualTo(2500));
        assertThatThrownBy(hold::check).isInstanceOf(StaleException.class);
    }

    @Test
    void anExtendedHoldLastsForItsWholeTime() throws Exception {
        TimedHold hold = client.unfenced().tryHold(name, HOUR).orElseThrow();

        assertThat(hold.keepFor(HOUR.multipliedBy(2).plusMillis(1))).isTrue();

        assertThat(timeLeft(hold)).isGreaterThan(HOUR);
        long ttl = inspect(name).getArray("holders").getObject(0).getLong("ttl_seconds");
        assertThat(ttl).as("rounded up").isEqualTo(7201);
    }

    @Test
    void aLateDuplicateDoesNotUndoTheNextChange() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock repeated = proxy.client().build()) {
            TimedHold hold = repeated.unfenced().tryHold(name, HOUR).orElseThrow();
            proxy.inject("duplicate-later", "PUT", "/v1/locks/");
            hold.keepFor(WAIT);
            hold.keepFor(HOUR.multipliedBy(2));
            hold.keepFor(Duration.ofMinutes(30));
            proxy.heal();
            hold.keepFor(HOUR);

            Rig.http("POST", proxy.control() + "/deliver", Map.of());

            long ttl = inspect(name).getArray("holders").getObject(0).getLong("ttl_seconds");
            assertThat(ttl).isEqualTo(3600);
        }
    }

    @Test
    void eachChangeReplacesTheTimerAndTheReleaseStopsIt() throws Exception {
        Threads threads = Fields.get(client, "cluster.threads");
        TimedHold hold = client.unfenced().tryHold(name, HOUR).orElseThrow();

        for (long minutes : List.of(120L, 30L, 90L)) {
            hold.keepFor(Duration.ofMinutes(minutes));

            assertThat(threads.cleanup.getQueue()).as("the timers").hasSize(1);
            var timer = (ScheduledFuture<?>) threads.cleanup.getQueue().element();
            assertThat(timer.getDelay(MINUTES)).isBetween(minutes - 5, minutes);
        }

        hold.release();
        assertThat(threads.cleanup.getQueue())
                .as("the timers after the release")
                .isEmpty();
    }

    /** An extension cannot cancel a timer that has fired and is waiting for that extension to end. */
    @Test
    void aTimerLeavesAHoldAloneThatHasTimeLeft() throws Exception {
        TimedHold hold = client.unfenced().tryHold(name, HOUR).orElseThrow();

        Fields.<Runnable>get(hold, "expiry").run();

        assertThat(claims(name)).containsExactly(1, 0);
        assertThat(onAnotherThread(() -> hold.keepFor(HOUR))).isTrue();
    }

    @Test
    void anExtensionCountsFromWhenItWasSent() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock slow = proxy.client().build()) {
            TimedHold hold = slow.unfenced().tryHold(name, WAIT).orElseThrow();
            Rig.http("POST", proxy.control() + "/rules", Map.of("fault", "late-answer", "seconds", 0.2));

            hold.keepFor(HOUR);

            assertThat(timeLeft(hold)).isBetween(WAIT, HOUR.minusMillis(200));
        }
    }

    @Test
    void theEarlierTimeCountsAfterAFailedChange() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock refused = proxy.client().build()) {
            TimedHold hold = refused.unfenced().tryHold(name, HOUR).orElseThrow();
            proxy.answer(401, WRONG_PASSWORD, 0);

            assertThatThrownBy(() -> hold.keepFor(HOUR.multipliedBy(2))).isInstanceOf(FencelockException.class);
            assertThat(timeLeft(hold)).isLessThanOrEqualTo(HOUR);

            assertThatThrownBy(() -> hold.keepFor(WAIT)).isInstanceOf(FencelockException.class);
            assertThat(timeLeft(hold)).isLessThanOrEqualTo(WAIT);

            assertThatThrownBy(hold::release).isInstanceOf(FencelockException.class);
            assertThatThrownBy(hold::check).isInstanceOf(StaleException.class);

            proxy.heal();
            onAnotherThread(Executors.callable(hold::release));
            assertThat(claims(name)).as("the claims after a second release").containsExactly(0, 0);
        }
    }

    @Test
    void aBrokenHoldCannotBeExtended() throws Exception {
        TimedHold hold = client.unfenced().tryHold(name, WAIT).orElseThrow();
        Rig.breakLock(hold);
        assertThat(hold.keepFor(HOUR)).isFalse();
        assertThatThrownBy(hold::check).isInstanceOf(StaleException.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"POST", "PUT"})
    void aHoldWithoutAnAnswerIsWithdrawn(String method) throws Exception {
        Proxy proxy = startProxy();
        proxy.inject("lose-answer", method, "/v1/locks/");

        try (Fencelock unlucky = proxy.client().build()) {
            assertThatThrownBy(() -> unlucky.unfenced().tryHold(name, HOUR)).isInstanceOf(UnavailableException.class);
            Rig.await(
                    "the hold is withdrawn",
                    () -> proxy.requests().stream()
                            .anyMatch(request ->
                                    request.getString("method").equals("DELETE") && request.getInt("status") == 204));
            assertThat(claims(name)).containsExactly(0, 0);
        }
    }
}
