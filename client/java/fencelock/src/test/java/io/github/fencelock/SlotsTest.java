package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

class SlotsTest {
    private static final long MINUTE = 60_000;

    private final Threads threads = new Threads();
    private final Slots slots = new Slots(threads);

    private void take(int count) throws InterruptedException {
        for (int i = 0; i < count; i++) {
            slots.acquire(MINUTE);
        }
    }

    private void wantNoMore() {
        assertThatThrownBy(() -> slots.acquire(200)).isInstanceOf(UnavailableException.class);
    }

    @Test
    void aProcessWhoseTimerCannotRunGetsNoMoreSlots() throws Exception {
        CountDownLatch busy = new CountDownLatch(1);
        threads.timer.submit(() -> {
            busy.await();
            return null;
        });

        take(Slots.MIN);
        wantNoMore();
        busy.countDown();
        take(1);
    }

    @Test
    void slotsGrowUpToTheMaximum() throws Exception {
        take(Slots.MAX);
        wantNoMore();
    }

    @Test
    void aLaterBurstStartsOver() throws Exception {
        take(Slots.MIN + 1);
        for (int i = 0; i < Slots.MIN + 1; i++) {
            slots.release();
        }
        Fields.backdate(slots, "needed", 60);

        take(1);
        assertThat(Fields.<Integer>get(slots, "total")).isEqualTo(Slots.MIN);
    }
}
