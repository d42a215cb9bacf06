package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class MultiAcquisitionTest extends ClientTestBase {
    private final String first = name + "/a";
    private final String second = name + "/b";
    private final List<String> names = List.of(first, second);

    private static Object never(List<RenewedLock> locks) {
        throw new AssertionError("the work has run");
    }

    @Test
    void locksAreTakenInTheOrderOfTheirBytesAndPassedInTheCallers() throws Exception {
        List<String> inUtf16Order = List.of(name + "/z", name + "/\ud83d\udd12", name + "/\uff21");
        List<RenewedLock> locks = client.withLocks(inUtf16Order, WAIT, held -> held);

        assertThat(locks).map(RenewedLock::name).isEqualTo(inUtf16Order);
        assertThat(locks.get(2).token())
                .isStrictlyBetween(locks.get(0).token(), locks.get(1).token());
        assertThat(locks).noneMatch(RenewedLock::isHeld);
    }

    @Test
    void mistakesAreRefusedBeforeAnyLockIsTaken() {
        client.close();
        List<String> tooMany =
                IntStream.range(0, 101).mapToObj(Integer::toString).toList();
        for (List<String> wrong : List.of(tooMany, List.of("a", "b", "a"), List.of("a", "b#"), List.<String>of())) {
            assertThatIllegalArgumentException().isThrownBy(() -> client.withLocks(wrong, WAIT, held -> never(held)));
        }
    }

    @Test
    void oneWaitCoversAllLocksAndLeavesNothingBehind() throws Exception {
        client.unfenced().lock(second, WAIT);
        Proxy proxy = startProxy();
        var slow = Map.of("fault", "late-answer", "method", "POST", "path", "/v1/locks/" + first, "seconds", 1);
        Rig.http("POST", proxy.control() + "/rules", slow);

        try (Fencelock waiter = proxy.client().build()) {
            waiter.runWithLock(name, WAIT, lock -> {}); // opens the session, however long that takes
            assertThatThrownBy(() -> waiter.withLocks(names, Duration.ofMillis(900), held -> never(held)))
                    .isInstanceOf(LockedException.class);
            awaitClaims(first, 0, 0);
        }

        assertThat(proxy.requests())
                .filteredOn(request -> request.getString("path").endsWith(second))
                .isNotEmpty()
                .noneMatch(request -> request.getString("query").contains("wait=0."));
    }

    @Test
    void anInterruptReleasesWhatIsHeld() throws Exception {
        client.unfenced().lock(second, WAIT);
        Task<Object> waiter = startTask(() -> client.withLocks(names, WAIT, held -> never(held)));
        awaitClaims(second, 1, 1);

        waiter.thread().interrupt();

        assertThatThrownBy(waiter.result()::get).hasCauseInstanceOf(InterruptedException.class);
        awaitClaims(first, 0, 0);
    }

    @Test
    void nothingRunsIfALockIsLostDuringTheWait() throws Exception {
        RenewedLock holder = client.unfenced().lock(second, WAIT);
        LockOptions brief = LockOptions.waitAtMost(WAIT).withMaxDuration(Duration.ofSeconds(1));
        Task<Object> waiter = startTask(() -> client.withLocks(names, brief, held -> never(held)));
        awaitClaims(second, 1, 1);
        awaitClaims(first, 0, 0);

        holder.close();

        assertThatThrownBy(waiter.result()::get).hasCauseInstanceOf(StaleException.class);
    }

    @Test
    void theOutcomeIsExactWhicheverLockIsLost() throws Exception {
        for (List<Integer> broken : List.of(List.of(0), List.of(1), List.of(0, 1))) {
            assertThatThrownBy(() -> client.runWithLocks(names, WAIT, held -> {
                        broken.forEach(index -> Rig.breakLock(held.get(index)));
                    }))
                    .isInstanceOf(LostAtEndException.class);

            var own = new IOException();
            assertThatThrownBy(() -> client.runWithLocks(names, WAIT, held -> {
                        broken.forEach(index -> Rig.breakLock(held.get(index)));
                        throw own;
                    }))
                    .isSameAs(own);
            assertThat(own.getSuppressed()).hasSameSizeAs(broken);
        }
    }

    @Test
    void workThatAnInnerLossCutsShortIsNotReportedAsFinished() {
        assertThatThrownBy(() -> client.runWithLock(first, WAIT, outer -> loseAnInnerLock()))
                .isInstanceOf(UncertainException.class)
                .hasNoCause();
        assertThatThrownBy(() -> client.runWithLocks(names, WAIT, outer -> loseAnInnerLock()))
                .isInstanceOf(UncertainException.class);
    }

    @Test
    void anInnerLossIsRecognizedInsideAnotherException() {
        Runnable inner = () -> client.withLockUnchecked(name, WAIT, lock -> {
            Rig.breakLock(lock);
            return 0;
        });
        assertThatThrownBy(() -> client.runWithLock(
                        first, WAIT, outer -> CompletableFuture.runAsync(inner).join()))
                .isInstanceOf(UncertainException.class)
                .hasNoCause();
    }

    private void loseAnInnerLock() throws InterruptedException {
        client.runWithLock(name, WAIT, Rig::breakLock);
    }
}
