package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

class RequestLimiterTest {
    private static final long MINUTE = 60_000;

    private final Threads threads = new Threads();
    private final RequestLimiter limiter = new RequestLimiter(threads);

    private void take(int count) throws InterruptedException {
        for (int i = 0; i < count; i++) {
            limiter.acquire(MINUTE);
        }
    }

    private void wantNoMore() {
        assertThatThrownBy(() -> limiter.acquire(200)).isInstanceOf(UnavailableException.class);
    }

    @Test
    void aProcessWhoseTimerCannotRunGetsNoMoreSlots() throws Exception {
        CountDownLatch busy = new CountDownLatch(1);
        threads.timer.submit(() -> {
            busy.await();
            return null;
        });

        take(RequestLimiter.MIN);
        wantNoMore();
        busy.countDown();
        take(1);
    }

    @Test
    void slotsGrowUpToTheMaximum() throws Exception {
        take(RequestLimiter.MAX);
        wantNoMore();
    }

    @Test
    void aLaterBurstStartsOver() throws Exception {
        take(RequestLimiter.MIN + 1);
        for (int i = 0; i < RequestLimiter.MIN + 1; i++) {
            limiter.release();
        }
        Fields.backdate(limiter, "needed", 60);

        take(1);
        assertThat(Fields.<Integer>get(limiter, "total")).isEqualTo(RequestLimiter.MIN);
    }
}
