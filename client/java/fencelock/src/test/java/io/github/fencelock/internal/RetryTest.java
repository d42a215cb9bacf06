package io.github.fencelock.internal;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.UnavailableException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;

class RetryTest {
    @Test
    void pausesUntilTheTimeIsUp() {
        var busy = new UnavailableException("busy");
        var retry = new Retry(Duration.ofMillis(100));

        assertThatThrownBy(() -> {
                    for (int attempt = 0; attempt < 20; attempt++) {
                        retry.pause(busy, List.of());
                    }
                })
                .isSameAs(busy);
    }

    @Test
    void eachPassHasADeadlineOfItsOwn() {
        assertThat(Retry.beforeWork()).isNotSameAs(Retry.beforeWork());
        assertThat(Retry.afterRollback()).isNotSameAs(Retry.afterRollback());
    }
}
