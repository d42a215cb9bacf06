package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

/** Counts the threads of the whole JVM, so it runs alone. */
@Isolated
class ClientVirtualThreadsTest extends ClientTestBase {
    private static final int THREADS = 1000;

    /** More waiters block than there are carriers. If they were pinned, the holders could never run again. */
    @Test
    void waitersAreNotPinned() throws Exception {
        ExecutorService virtual = Executors.newVirtualThreadPerTaskExecutor();
        int locks = Math.min(2 * Runtime.getRuntime().availableProcessors() + 10, 50);
        int before = ManagementFactory.getThreadMXBean().getThreadCount();

        List<RenewedLock> holders = new ArrayList<>();
        for (int i = 0; i < locks; i++) {
            holders.add(client.unfenced().lock(name + "/" + i, WAIT));
        }

        int[] counts = new int[locks];
        List<Future<?>> results = new ArrayList<>();
        for (int i = 0; i < THREADS; i++) {
            int index = i % locks;
            results.add(virtual.submit(() -> client.withLock(name + "/" + index, WAIT.multipliedBy(2), lock -> {
                int count = counts[index];
                Thread.yield(); // gives up the carrier; a sleep could last until the waiters time out (JDK-8370887)
                return counts[index] = count + 1;
            })));
        }

        for (RenewedLock holder : holders) {
            awaitClaims(holder.name(), 1, 4);
        }
        assertThat(ManagementFactory.getThreadMXBean().getThreadCount() - before)
                .isLessThan(THREADS / 4);

        for (RenewedLock holder : holders) {
            results.add(virtual.submit(holder::close));
        }
        for (Future<?> result : results) {
            result.get();
        }
        assertThat(Arrays.stream(counts).sum()).isEqualTo(THREADS);
    }
}
