package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

class ProbeTest {
    private final Queue<Runnable> questions = new ArrayDeque<>();
    private final AtomicBoolean responds = new AtomicBoolean();
    private final Probe probe = new Probe(questions::add, responds::get);

    @Test
    void eachSilenceCausesOneQuestionAndEndsOnlyWithItsAnswer() throws Exception {
        for (boolean answer : List.of(true, false, true, true)) {
            responds.set(answer);
            Fields.backdate(probe, "answered", 3600);
            probe.silentMillis();
            probe.silentMillis();
            assertThat(questions).as("the open questions").hasSize(1);

            questions.remove().run();
            assertThat(probe.silentMillis() < 3_600_000)
                    .as("whether the silence has ended")
                    .isEqualTo(answer);
        }
    }
}
