package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class ThreadsTest extends ClientTestBase {
    @Test
    void holdersExcludeEachOther() throws Exception {
        AtomicInteger count = new AtomicInteger();
        List<Task<Void>> tasks = new ArrayList<>();
        for (int i = 0; i < 12; i++) {
            tasks.add(startTask(() -> client.withLock(name, WAIT, lock -> {
                int before = count.get();
                lock.records().get("key"); // which takes a while
                count.set(before + 1);
                return null;
            })));
        }
        for (Task<Void> task : tasks) {
            task.result().get();
        }

        assertThat(count).hasValue(12);
        assertThat(client).extracting("queues").isEqualTo(Map.of()); // nothing is kept for a name
    }

    @Test
    void anotherThreadMayRelease() throws Exception {
        RenewedLock lock =
                startTask(() -> client.unfenced().lock(name, WAIT)).result().get();
        lock.check();
        lock.close();
        awaitClaims(name, 0, 0);
    }

    @Test
    void anInterruptedThreadReleases() throws Exception {
        Task<Boolean> task = startTask(() -> {
            client.withLock(name, WAIT, lock -> {
                Thread.currentThread().interrupt();
                return null;
            });
            return Thread.interrupted();
        });

        assertThat(task.result().get()).as("the interrupt status").isTrue();
        assertThat(claims(name)).containsExactly(0, 0);
    }

    @Test
    void anInterruptedWaiterLeavesNoClaim() throws Exception {
        try (RenewedLock lock = client.unfenced().lock(name, WAIT)) {
            Task<RenewedLock> waiter = startTask(() -> client.unfenced().lock(name, WAIT));
            awaitClaims(name, 1, 1);

            waiter.thread().interrupt();
            assertThatThrownBy(waiter.result()::get).hasCauseInstanceOf(InterruptedException.class);
            awaitClaims(name, 1, 0);
        }
    }

    @Test
    void aWaiterThatGivesUpReturnsOnlyItsOwnPlace() throws Exception {
        client.unfenced().lock(name, WAIT);
        Task<?> first = startTask(() -> client.unfenced().lock(name, WAIT));
        Task<?> second = startTask(() -> client.unfenced().lock(name, WAIT));
        awaitClaims(name, 1, 2);
        Map<String, ?> queues = Fields.get(client, "queues");
        Semaphore places = Fields.get(queues.get(name), "places");
        places.drainPermits();

        assertThat(client.unfenced().tryLock(name)).isEmpty();
        Thread.currentThread().interrupt();
        assertThatThrownBy(() -> client.unfenced().lock(name, WAIT)).isInstanceOf(InterruptedException.class);
        assertThat(places.availablePermits())
                .as("the free places after callers that had none")
                .isZero();

        second.thread().interrupt();
        second.thread().join();
        assertThat(client.unfenced().tryLock(name)).isEmpty();
        assertThat(places.availablePermits())
                .as("the free places after an interrupt and a refusal")
                .isOne();
        assertThat(queues).containsOnlyKeys(name);

        first.thread().interrupt();
        first.thread().join();
        assertThat(queues).isEmpty();
    }

    @Test
    void anInterruptWhileTheGrantIsInFlightLeavesNoClaim() throws Exception {
        Proxy proxy = startProxy();
        proxy.inject("late-answer", "POST", "/v1/locks/");
        try (Fencelock slow = proxy.client().build()) {
            Task<RenewedLock> waiter = startTask(() -> slow.unfenced().lock(name, WAIT));
            awaitClaims(name, 1, 0);

            waiter.thread().interrupt();
            assertThatThrownBy(waiter.result()::get).hasCauseInstanceOf(InterruptedException.class);
            awaitClaims(name, 0, 0);
        }
    }

    @Test
    void aFullCommonPoolDelaysNothing() throws Exception {
        Semaphore done = new Semaphore(0);
        int size = ForkJoinPool.getCommonPoolParallelism();
        for (int i = 0; i < size; i++) {
            ForkJoinPool.commonPool().execute(done::acquireUninterruptibly);
        }

        try {
            RenewedLock lock = client.withLock(name, WAIT, held -> held);
            assertThat(lock.ended().toCompletableFuture().get()).contains("released");
        } finally {
            done.release(size);
        }
    }
}
