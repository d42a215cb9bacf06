package io.github.fencelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.internal.Names;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class LockNamesTest {
    private static final List<String> PIECES =
            List.of("", "a", "A", " ", "/", ".", "@", "@seal", "@broken", "null", "#", "%", "23", "2E", "\n", "\u0085");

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
}
