package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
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
    void nothingRunsAfterABreakThatNoRenewalHasFound() throws Exception {
        RenewedLock holder = client.unfenced().lock(second, WAIT);
        Proxy proxy = startProxy();
        try (Fencelock waiter = proxy.client().build()) {
            Task<Object> call = startTask(() -> waiter.withLocks(names, WAIT, held -> never(held)));
            Rig.await(
                    "the first poll is refused",
                    () -> proxy.requests().stream().anyMatch(request -> request.getLong("status") == 423));

            breakFirst();
            holder.close();

            assertNothingRan(call);
            awaitClaims(second, 0, 0);
        }
    }

    @Test
    void aKnownLossEndsTheWait() throws Exception {
        client.unfenced().lock(second, WAIT);
        try (Fencelock waiter = Rig.client().ttl(Duration.ofSeconds(6)).build()) {
            Task<Object> call = startTask(() -> waiter.withLocks(names, WAIT.multipliedBy(2), held -> never(held)));
            awaitClaims(second, 1, 1);

            breakFirst();

            assertNothingRan(call);
            awaitClaims(second, 1, 0);
        }
    }

    private void breakFirst() {
        JsonObject holder = (JsonObject) inspect(first).getArray("holders").get(0);
        Rig.breakLock(TokenHolder.of(first, Long.parseLong(holder.getString("token"))));
    }

    private static void assertNothingRan(Task<Object> call) {
        assertThatThrownBy(() -> call.result().get(WAIT.toSeconds(), SECONDS))
                .cause()
                .isInstanceOf(StaleException.class)
                .hasMessageContaining("has not run");
    }

    @Test
    void theLimitsStartWithTheWork() throws Exception {
        RenewedLock holder = client.unfenced().lock(second, WAIT);
        Duration limit = Duration.ofSeconds(2);
        LockOptions brief = LockOptions.waitAtMost(WAIT).withMaxSilence(limit).withMaxDuration(limit);
        Task<Object> call = startTask(() -> client.withLocks(names, brief, held -> {
            Rig.await("both locks are overdue", () -> held.stream().noneMatch(RenewedLock::isHeld));
            return null;
        }));
        awaitClaims(second, 1, 1);

        RenewedLock later = client.unfenced().lock(name, brief);
        Rig.await("a later lock is overdue", () -> !later.isHeld());
        holder.close();

        assertThatThrownBy(call.result()::get).hasCauseInstanceOf(LostAtEndException.class);
    }

    @Test
    void freeLocksAreNotVerified() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock caller = proxy.client().build()) {
            caller.runWithLocks(names, WAIT, held -> {});
        }
        assertThat(proxy.count("GET", "/v1/verify/")).isZero();
    }

    @Test
    void aFailedCallDoesNotWaitOutAnOutage() throws Exception {
        client.unfenced().lock(second, WAIT);
        Proxy proxy = startProxy();
        proxy.inject("hang", "DELETE", "/v1/locks/");
        try (Fencelock waiter = proxy.client().build()) {
            Task<Object> call = startTask(() -> waiter.withLocks(names, WAIT, held -> never(held)));
            awaitClaims(second, 1, 1);

            call.thread().interrupt();

            assertThatThrownBy(() -> call.result().get(Cluster.ANSWER_MILLIS, MILLISECONDS))
                    .hasCauseInstanceOf(InterruptedException.class);
            proxy.heal();
            awaitClaims(first, 0, 0);
        }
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
