package com.example.bank;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.mockito.Mockito.CALLS_REAL_METHODS;
import static org.mockito.Mockito.any;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.when;

import io.github.fencelock.CheckedFunction;
import io.github.fencelock.Fencelock;
import io.github.fencelock.LockOptions;
import io.github.fencelock.RenewedLock;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

/** The stand-in of docs/guides/spring.md, which needs no server. */
class StandInTest {
    @Test
    void runsTheWork() throws Exception {
        Fencelock locks = mock(Fencelock.class, CALLS_REAL_METHODS);
        when(locks.withLock(any(), any(LockOptions.class), any())).then(call -> {
            CheckedFunction<RenewedLock, ?, ?> work = call.getArgument(2);
            return work.apply(mock(RenewedLock.class));
        });
        var done = new AtomicBoolean();

        locks.runWithLock("accounts/42", Duration.ZERO, lock -> done.set(true));
        int result = locks.withLock("accounts/42", Duration.ZERO, lock -> 90);
        int held = locks.withLocks(List.of("accounts/42", "accounts/7"), Duration.ZERO, List::size);

        assertThat(done).isTrue();
        assertThat(result).isEqualTo(90);
        assertThat(held).isEqualTo(2);
        assertThatThrownBy(() -> locks.runWithLocks(List.of("accounts/42"), Duration.ZERO, set -> set.commit(Map.of())))
                .hasMessageContaining("override withLocks");
    }
}
