package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

class SlotsTest {
    private static final long MINUTE = 60_000;

    private final Threads threads = new Threads();
    private final Slots slots = new Slots(threads);

    private List<Runnable> take(int count, long slowMillis) throws InterruptedException {
        List<Runnable> taken = new ArrayList<>();
        while (taken.size() < count) {
            taken.add(slots.take(MINUTE, slowMillis));
        }
        return taken;
    }

    private void wantNoMore() {
        assertThatThrownBy(() -> slots.take(200, MINUTE)).isInstanceOf(UnavailableException.class);
    }

    @Test
    void aProcessWhoseTimerCannotRunGetsNoMoreSlots() throws Exception {
        CountDownLatch busy = new CountDownLatch(1);
        threads.timer.submit(() -> {
            busy.await();
            return null;
        });

        take(Slots.MIN, MINUTE);
        wantNoMore();
        busy.countDown();
        take(1, MINUTE);
    }

    @Test
    void onlySlowRequestsMayExceedTheMaximum() throws Exception {
        take(Slots.MAX + 1, 0).forEach(Runnable::run);

        take(Slots.MAX, MINUTE);
        wantNoMore();
    }

    @Test
    void aLaterBurstStartsOver() throws Exception {
        take(Slots.MIN + 1, MINUTE).forEach(Runnable::run);
        Fields.backdate(slots, "needed", 60);

        take(1, MINUTE);
        assertThat(Fields.<Integer>get(slots, "total")).isEqualTo(Slots.MIN);
    }
}
