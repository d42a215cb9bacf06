package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import org.junit.jupiter.api.Test;

class RecordsTest extends ClientTestBase {
    @Test
    void theNextHolderReadsWhatWasWritten() throws Exception {
        byte[] largest = new byte[1 << 20];
        try (RenewedLock lock = client.unfenced().lock(name, WAIT)) {
            lock.records().put("large", largest);
            lock.records().put("\0\"\\\ufffd🔒", new byte[] {-1});
            lock.records().put("empty", new byte[0]);
            lock.records().put("deleted", new byte[] {1});
            lock.records().delete("deleted");
            lock.records().delete("missing");
        }

        try (RenewedLock lock = client.unfenced().lock(name, WAIT)) {
            assertThat(lock.records().get("large").orElseThrow()).isEqualTo(largest);
            assertThat(lock.records().get("\0\"\\\ufffd🔒").orElseThrow()).containsExactly(-1);
            assertThat(lock.records().get("empty").orElseThrow()).isEmpty();
            assertThat(lock.records().get("deleted")).isEmpty();

            assertThatIllegalArgumentException().isThrownBy(() -> lock.records().put("large", new byte[(1 << 20) + 1]));
            assertThatIllegalArgumentException().isThrownBy(() -> lock.records().get(""));
        }
    }

    private static Task<?> startWrite(RenewedLock lock) {
        return startTask(() -> {
            lock.records().put("key", new byte[] {1});
            return null;
        });
    }

    /** Starts a write, and waits until a member has applied it. Its answers are lost. */
    private static Task<?> startUnansweredWrite(Proxy proxy, RenewedLock lock) throws Exception {
        proxy.inject("lose-answer", "POST", "/v1/commit");
        Task<?> writer = startWrite(lock);

        Rig.await(
                "the write is applied",
                () -> proxy.requests().stream()
                        .anyMatch(request ->
                                "lose-answer".equals(request.getString("fault")) && request.getInt("status") > 0));
        return writer;
    }

    @Test
    void anUnansweredWriteStaysUncertainIfItsRetryIsRefused() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock unlucky = proxy.client().build()) {
            RenewedLock lock = unlucky.unfenced().lock(name, WAIT);
            Task<?> writer = startUnansweredWrite(proxy, lock);

            Rig.breakLock(lock);
            proxy.heal();

            assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(UncertainException.class);
        }
    }

    @Test
    void anUnansweredWriteStaysUncertainIfItsLockIsReleased() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock unlucky = proxy.client().build()) {
            RenewedLock lock = unlucky.unfenced().lock(name, WAIT);
            Task<?> writer = startUnansweredWrite(proxy, lock);

            lock.close();

            assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(UncertainException.class);
        }
    }

    @Test
    void aDuplicatedWriteIsUncertainIfItCannotBeReadBack() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock unlucky = proxy.client().build()) {
            RenewedLock lock = unlucky.unfenced().lock(name, WAIT);
            lock.records().get("key");
            proxy.inject("duplicate", "POST", "/v1/commit");
            proxy.inject("lose-request", "GET", "/v1/kv/");
            Task<?> writer = startWrite(lock);

            Rig.await(
                    "the read is lost",
                    () -> proxy.requests().stream()
                            .anyMatch(request -> "lose-request".equals(request.getString("fault"))));
            lock.close();

            assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(UncertainException.class);
        }
    }

    @Test
    void theNextReadSettlesAnInterruptedWrite() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock slow = proxy.client().build();
                RenewedLock lock = slow.unfenced().lock(name, WAIT)) {
            proxy.inject("hang", "POST", "/v1/commit");
            Task<?> writer = startWrite(lock);
            Rig.await(
                    "the write hangs",
                    () -> proxy.requests().stream().anyMatch(request -> "hang".equals(request.getString("fault"))));

            writer.thread().interrupt();
            assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(InterruptedException.class);

            proxy.heal();
            assertThat(lock.records().get("key").orElseThrow()).containsExactly(1);
        }
    }

    @Test
    void theNextWriteSettlesAnInterruptedWriteForGood() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock unlucky = proxy.client().build();
                RenewedLock lock = unlucky.unfenced().lock(name, WAIT)) {
            Task<?> writer = startUnansweredWrite(proxy, lock);
            writer.thread().interrupt();
            writer.thread().join();
            proxy.heal();

            assertThatNoException().isThrownBy(() -> lock.records().put("key", new byte[] {2}));

            proxy.answer("POST", 401, WRONG_PASSWORD); // The read fails if it repeats either write.
            assertThat(onAnotherThread(() -> lock.records().get("key"))).contains(new byte[] {2});
        }
    }

    @Test
    void aRefusedCallLeavesNothingForTheNextOne() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock refused = proxy.client().build();
                RenewedLock lock = refused.unfenced().lock(name, WAIT)) {
            Moment progress;
            Throwable refusal;
            int tries = 0;
            do { // If the machine stalls, an attempt times out, and the write is rightly uncertain.
                proxy.heal();
                lock.records().put("key", new byte[] {1});
                progress = Fields.get(lock, "watchdog.advanced");

                proxy.answer(401, WRONG_PASSWORD, 0);
                refusal = catchThrowable(() -> lock.records().put("key", new byte[] {2}));
                tries++;
            } while (refusal instanceof UncertainException && tries < 5);

            assertThat(refusal).isInstanceOf(UsageException.class);
            assertThatThrownBy(() -> lock.records().get("key")).isInstanceOf(UsageException.class);
            assertThat(lock).extracting("watchdog.advanced").isEqualTo(progress);

            proxy.heal();
            assertThat(onAnotherThread(() -> lock.records().get("key"))).contains(new byte[] {1});
        }
    }
}
