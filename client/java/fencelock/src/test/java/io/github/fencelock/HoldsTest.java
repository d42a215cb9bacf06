package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class HoldsTest extends ClientTestBase {
    private static final Duration HOUR = Duration.ofHours(1);

    @Test
    void aHoldOutlivesItsClient() throws Exception {
        Hold hold;
        try (Fencelock other = Rig.client().build()) {
            hold = other.tryHold(name, HOUR).orElseThrow();
        }
        assertThat(client.tryHold(name, HOUR)).isEmpty();
        assertThat(client.tryLock(name)).isEmpty();
        Thread.currentThread().interrupt();
        hold.release();
        assertThat(Thread.interrupted()).isTrue();
        assertThat(claims(name)).containsExactly(0, 0);
        assertThatThrownBy(hold::check).isInstanceOf(LostException.class);
        assertThat(hold.keepFor(HOUR)).isFalse();
        hold.release();
    }

    @Test
    void aShortenedHoldEndsOnTimeAndNoSooner() throws Exception {
        Hold hold = client.tryHold(name, HOUR).orElseThrow();
        Moment start = Moment.now();
        assertThat(hold.keepFor(Duration.ofMillis(2500))).isTrue();
        client.withLock(name, WAIT, next -> assertThat(start.age()).isGreaterThanOrEqualTo(2500));
        assertThatThrownBy(hold::check).isInstanceOf(LostException.class);
    }

    @Test
    void aBrokenHoldCannotBeExtended() throws Exception {
        Hold hold = client.tryHold(name, WAIT).orElseThrow();
        Rig.breakLock(hold);
        assertThat(hold.keepFor(HOUR)).isFalse();
        assertThatThrownBy(hold::check).isInstanceOf(LostException.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"POST", "PUT"})
    void aHoldWithoutAnAnswerIsWithdrawn(String method) throws Exception {
        Proxy proxy = Proxy.start();
        proxy.inject("lose-answer", method, "/v1/locks/");
        try (Fencelock unlucky = proxy.client().build()) {
            assertThatThrownBy(() -> unlucky.tryHold(name, HOUR)).isInstanceOf(UnavailableException.class);
            Rig.await(
                    "the hold is withdrawn",
                    () -> proxy.requests().stream()
                            .anyMatch(request ->
                                    request.getString("method").equals("DELETE") && request.getInt("status") == 204));
            assertThat(claims(name)).containsExactly(0, 0);
        }
    }
}
