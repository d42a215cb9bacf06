package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.net.URI;
import java.net.http.HttpHeaders;
import java.util.Map;
import org.junit.jupiter.api.Test;

class HedgingTest {
    private static final long HOUR = 3_600_000;
    private static final long PROMPT = -HOUR; // which no stall of the machine makes slow

    private final ApiRequest write = new ApiRequest("POST", "locks/a");
    private final ApiRequest read = new ApiRequest("GET", "locks/a");
    private final Hedging hedging = new Hedging();

    private long delayAfter(ApiRequest request, long waitMillis, int status, long tookMillis) {
        Moment sent = new Moment(System.nanoTime() - tookMillis * 1_000_000, System.currentTimeMillis() - tookMillis);
        HttpHeaders headers = HttpHeaders.of(Map.of(), (name, value) -> true);
        hedging.observe(request, waitMillis, new Response(URI.create("http://a"), status, headers, new byte[0], sent));
        return hedging.delayMillis();
    }

    @Test
    void onlyAPromptWriteShortensTheDelay() {
        assertThat(delayAfter(write, 0, 200, 1000)).isBetween(2000L, Hedging.MAX_MILLIS);
        assertThat(delayAfter(read, 0, 200, HOUR)).isEqualTo(Hedging.MAX_MILLIS);
        assertThat(delayAfter(read, 0, 200, PROMPT)).isEqualTo(Hedging.MAX_MILLIS);
        assertThat(delayAfter(write, HOUR, 200, 3000)).isEqualTo(Hedging.MAX_MILLIS);
        assertThat(delayAfter(write, HOUR, 423, HOUR)).isEqualTo(Hedging.MAX_MILLIS);
        assertThat(delayAfter(write, 0, 200, PROMPT)).isEqualTo(Hedging.MIN_MILLIS);
    }

    @Test
    void timeInTheQueueIsNotSlowness() {
        assertThat(delayAfter(write, HOUR, 200, HOUR / 2)).isEqualTo(Hedging.MIN_MILLIS);
        assertThat(delayAfter(write, HOUR, 423, HOUR + 3000)).isEqualTo(Hedging.MAX_MILLIS);
    }

    @Test
    void oneWriteInEachIntervalIsDuplicatedEarly() throws Exception {
        delayAfter(write, 0, 200, HOUR);

        for (int interval = 0; interval < 2; interval++) {
            Fields.backdate(hedging, "lastEarly", 10);
            assertThat(hedging.firstDelayMillis(read, 0)).isEqualTo(Hedging.MAX_MILLIS);
            assertThat(hedging.firstDelayMillis(write, HOUR)).isEqualTo(Hedging.MAX_MILLIS);
            assertThat(hedging.firstDelayMillis(write, 0)).isEqualTo(Hedging.MIN_MILLIS);
            assertThat(hedging.firstDelayMillis(write, 0)).isEqualTo(Hedging.MAX_MILLIS);
        }
    }
}
