package io.github.fencelock;

import static io.github.fencelock.LocalQueue.MAX_QUEUED;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class LocalQueueTest extends ClientTestBase {
    private final LocalQueue queue = new LocalQueue();
    private final CountDownLatch end = new CountDownLatch(1);

    private final AtomicInteger attempts = new AtomicInteger();
    private final Semaphore answers = new Semaphore(0);

    @AfterEach
    void endWaiters() {
        end.countDown();
    }

    @Test
    void aCrowdThatTimesOutIsToldWhoHoldsTheLock() throws Exception {
        try (Fencelock other = Rig.client().owner("the report").build()) {
            other.unfenced().lock(name, LockOptions.waitAtMost(WAIT));
            var crowd = start(100, () -> client.withLock(name, Duration.ofSeconds(1), lock -> null));
            for (Task<?> task : crowd) {
                assertThatThrownBy(task.result()::get)
                        .hasCauseInstanceOf(LockedException.class)
                        .hasMessageContaining("the report");
            }
        }
    }

    @Test
    void aCrowdThatTimesOutSharesItsLastAttempts() throws Exception {
        fillPlaces();
        for (int round = 0; round < 2; round++) {
            attempts.set(0);
            var crowd = start(50, () -> timeOut(WAIT.toMillis()));
            awaitBlocked(crowd);

            answers.release(crowd.size());
            wantFailure(crowd, LockedException.class);
            assertThat(attempts.get()).as("the attempts").isBetween(MAX_QUEUED, 2 * MAX_QUEUED);
            answers.drainPermits();
        }
    }

    @Test
    void anEarlierRefusalDoesNotAnswerALaterCaller() throws Exception {
        fillPlaces();
        var earlier = start(MAX_QUEUED, () -> timeOut(WAIT.toMillis()));
        awaitBlocked(earlier);
        var later = start(1, () -> queue.acquire(() -> 0, WAIT::toMillis, () -> null));
        awaitBlocked(later);

        answers.release(MAX_QUEUED);
        wantFailure(earlier, LockedException.class);
        assertThat(later.get(0).result()).succeedsWithin(WAIT);
    }

    @Test
    void aCrowdThatGetsNoAnswerDoesNotBlameTheHolder() throws Exception {
        fillPlaces();
        answers.release();
        assertThatThrownBy(() -> timeOut(WAIT.toMillis())).isInstanceOf(LockedException.class);

        var hanging = start(MAX_QUEUED, () -> timeOut(WAIT.toMillis()));
        awaitBlocked(hanging);
        wantFailure(start(10, () -> timeOut(10)), UnavailableException.class);
        answers.release(MAX_QUEUED);
    }

    private void fillPlaces() throws Exception {
        awaitBlocked(start(
                MAX_QUEUED,
                () -> queue.acquire(WAIT::toMillis, WAIT::toMillis, () -> {
                    end.await();
                    return null;
                })));
    }

    /** Calls without any time to wait. If it makes an attempt, that is refused once the test supplies an answer. */
    private Object timeOut(long answerMillis) throws InterruptedException {
        return queue.acquire(() -> 0, () -> answerMillis, () -> {
            attempts.incrementAndGet();
            answers.acquire();
            throw new LockedException("held");
        });
    }

    private static List<Task<?>> start(int count, Callable<?> call) {
        List<Task<?>> tasks = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            tasks.add(startTask(call));
        }
        return tasks;
    }

    private static void awaitBlocked(List<Task<?>> tasks) throws Exception {
        var waiting = List.of(Thread.State.WAITING, Thread.State.TIMED_WAITING);
        for (Task<?> task : tasks) {
            Rig.await("a caller waits", () -> waiting.contains(task.thread().getState()));
        }
    }

    private static void wantFailure(List<Task<?>> tasks, Class<? extends Exception> want) {
        for (Task<?> task : tasks) {
            assertThatThrownBy(task.result()::get).hasCauseInstanceOf(want);
        }
    }
}
