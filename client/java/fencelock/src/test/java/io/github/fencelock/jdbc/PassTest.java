package io.github.fencelock.jdbc;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.ConflictException;
import io.github.fencelock.Holder;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class PassTest {
    @Test
    void pausesAfterEachConflict() {
        var attempts = new AtomicInteger();
        long start = System.nanoTime();
        Pass.retry(List.of(Holder.of("accounts/42", 1)), () -> {
            if (attempts.incrementAndGet() < 10) {
                throw new ConflictException("busy", null);
            }
            return null;
        });
        assertThat(attempts).hasValue(10);
        assertThat(Duration.ofNanos(System.nanoTime() - start)).isGreaterThan(Duration.ofMillis(70));
    }
}
