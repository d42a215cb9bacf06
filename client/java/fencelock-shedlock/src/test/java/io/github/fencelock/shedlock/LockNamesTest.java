package io.github.fencelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;

import io.github.fencelock.internal.Names;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class LockNamesTest {
    private static final List<String> PIECES =
            List.of("", "a", "A", " ", "/", ".", "@", "@seal", "@broken", "#", "%", "23", "2E", "\n", "\u0085");

    @Test
    void everyJobHasAValidLockOfItsOwn() {
        Map<String, String> jobOfLock = new HashMap<>();
        for (String first : PIECES) {
            for (String second : PIECES) {
                for (String third : PIECES) {
                    String job = first + second + third;
                    String lock = LockNames.of(job);

                    Names.check(lock);
                    jobOfLock.putIfAbsent(lock, job);
                    assertThat(jobOfLock.get(lock)).as("the job of %s", lock).isEqualTo(job);
                }
            }
        }
    }

    @Test
    void jobThatCanHaveNoLockIsRefused() {
        for (String job : List.of("a".repeat(256), "#".repeat(86), "a\ud800")) {
            assertThatIllegalArgumentException().isThrownBy(() -> LockNames.of(job));
        }
    }
}
