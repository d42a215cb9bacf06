package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Tests updates whose requests are lost, delayed or repeated. */
class UpdateCommitTest extends UpdateTestBase {
    @BeforeEach
    void open() throws InterruptedException {
        openAccounts();
    }

    private Task<?> startLostTransfer() throws Exception {
        int before = proxy.count("POST", COMMIT);
        proxy.inject("lose-request", "POST", COMMIT);
        Task<?> teller = startTask(() -> proxied.updateAll(names, WAIT, txs -> transfer(txs, 10)));
        Rig.await("the commit is lost", () -> proxy.count("POST", COMMIT) > before);
        return teller;
    }

    /** Interrupts a transfer whose commits are lost until the proxy is healed. */
    private void leaveTransferUndecided() throws Exception {
        Task<?> teller = startLostTransfer();
        teller.thread().interrupt();
        assertThatThrownBy(teller.result()::get).hasCauseInstanceOf(InterruptedException.class);
    }

    /** Starts a read, and waits until it has either ended or reached the wait for a decision. */
    private static Task<Integer> startRead(Callable<Integer> read) throws Exception {
        Task<Integer> reader = startTask(read);
        Rig.await("the read waits", () -> {
            for (StackTraceElement frame : reader.thread().getStackTrace()) {
                if (frame.getClassName().equals(UndecidedCommits.class.getName())) {
                    return true;
                }
            }
            return reader.result().isDone();
        });
        return reader;
    }

    private void refuseCommits(int status, String problem) {
        Rig.http(
                "POST",
                proxy.control() + "/rules",
                Map.of("fault", "refuse", "path", COMMIT, "status", status, "problem", problem));
    }

    @Test
    void aCommitIsAppliedOnceIfItsAnswerIsLostOrItIsDuplicated() throws Exception {
        for (String fault : List.of("lose-answer", "duplicate", "duplicate-later", "lose-request")) {
            injectOnce(fault, COMMIT);
            proxied.updateAll(names, WAIT, txs -> transfer(txs, 1));
            injectOnce(fault, COMMIT);
            assertThat(transferOnce(proxied, fault, 10).repeat()).isFalse();
        }

        assertThat(deliver()).hasSize(4);
        assertThat(balances(client)).containsExactly(56, 144);
    }

    @Test
    void readsWaitForAnUndecidedCommit() throws Exception {
        for (int want : List.of(110, 120)) {
            leaveTransferUndecided();
            List<Task<Integer>> readers = List.of(
                    startRead(() -> number(proxied.peek(second, "balance"))),
                    startRead(() -> number(proxied.update(second, WAIT, tx -> tx.get("balance")))),
                    startRead(() -> number(proxied.peekAll(name + "/")
                            .filter(record -> record.lock().equals(second))
                            .map(LockRecord::value)
                            .findAny())));
            assertThat(proxied.peek(name + "/other", "balance")).isEmpty();
            assertThat(proxied.peekAll(name + "/other/")).isEmpty();

            proxy.heal();
            for (Task<Integer> reader : readers) {
                assertThat(reader.result().get()).isEqualTo(want);
            }
            deliver();
        }
        assertThat(balances(client)).containsExactly(80, 120);
    }

    @Test
    void aHolderWaitsForAnUndecidedCommit() throws Exception {
        leaveTransferUndecided();
        try (RenewedLock lock = proxied.unfenced().lock(first, WAIT)) {
            Task<Integer> reader = startRead(() -> number(lock.records().get("balance")));
            assertThat(reader.result()).isNotDone();
            proxy.heal();
            assertThat(reader.result().get()).isEqualTo(100);
        }

        assertThat(deliver()).containsOnly(412);
        assertThat(balances(client)).containsExactly(100, 100);
    }

    @Test
    void anUndecidedCommitIsRepeatedWithoutARead() throws Exception {
        leaveTransferUndecided();
        proxy.heal();
        Rig.await("the transfer is applied", () -> balances(client).equals(List.of(90, 110)));
    }

    @Test
    void aCommitWhoseCallerWaitsDelaysNobody() throws Exception {
        Task<?> teller = startLostTransfer();
        assertThat(balances(proxied)).containsExactly(100, 100);

        proxy.heal();
        teller.result().get();
        assertThat(balances(proxied)).containsExactly(90, 110);
    }

    @Test
    void aRefusalAfterALostAttemptIsUncertainUntilTheSessionHasEnded() throws Exception {
        Task<?> teller = startLostTransfer();
        // The session ends at the members well after it has ended in the client.
        Rig.http("POST", proxy.control() + "/rules", Map.of("fault", "refuse", "method", "DELETE", "count", 6));
        refuseCommits(403, "denied");
        assertThatThrownBy(teller.result()::get).hasCauseInstanceOf(UncertainException.class);

        assertThat(balances(proxied)).containsExactly(100, 100);
        assertThat(deliver()).containsOnly(410);

        proxy.heal();
        transferOnce(proxied, "id", 1);
        assertThat(balances(proxied)).containsExactly(99, 101);
    }

    @Test
    void aFullStoreIsUncertainButDelaysNoRead() throws Exception {
        try (RenewedLock keepsTheSessionOpen = proxied.unfenced().lock(name + "/other", WAIT)) {
            Rig.await("a stall of the machine has added no attempt", () -> {
                proxy.heal();
                balances(proxied);
                int before = proxy.count("POST", COMMIT);
                refuseCommits(507, "full");
                assertThatThrownBy(() -> proxied.updateAll(names, WAIT, txs -> transfer(txs, 0)))
                        .isInstanceOf(UncertainException.class);
                return proxy.count("POST", COMMIT) == before + 1;
            });

            int sent = proxy.count("POST", COMMIT);
            assertThat(balances(proxied)).containsExactly(100, 100);
            assertThat(proxy.count("POST", COMMIT)).isEqualTo(sent);
            keepsTheSessionOpen.check();
        }
    }

    @Test
    void anEndedSessionIsUncertainAndIsReplaced() throws Exception {
        refuseCommits(410, "gone");
        assertThatThrownBy(() -> transferOnce(proxied, "id", 10)).isInstanceOf(UncertainException.class);
        assertThat(balances(proxied)).containsExactly(100, 100);

        proxy.heal();
        assertThat(transferOnce(proxied, "id", 10).repeat()).isFalse();
    }

    @Test
    void closingEndsAnUndecidedCommitAndItsReaders() throws Exception {
        leaveTransferUndecided();
        Task<Integer> reader = startRead(() -> number(proxied.peek(first, "balance")));
        proxied.close();

        assertThatThrownBy(reader.result()::get).hasCauseInstanceOf(IllegalStateException.class);
        assertThat(deliver()).containsOnly(410);
    }

    @Test
    void noReadIsSentInVainWhileThisClientWaitsForTheLock() throws Exception {
        Task<?> teller;
        try (RenewedLock held = client.unfenced().lock(first, WAIT)) {
            teller = startTask(() -> transferOnce(proxied, "id", 10));
            awaitClaims(held.name(), 1, 1);

            int before = proxy.count("POST", READ);
            assertThatThrownBy(() -> proxied.updateAll(names, Duration.ZERO, txs -> transfer(txs, 1)))
                    .isInstanceOf(LockedException.class);
            assertThat(proxy.count("POST", READ)).isEqualTo(before);
        }
        teller.result().get();
    }

    @Test
    void anOutageIsWaitedOutOnlyWithinTheWait() throws Exception {
        proxy.inject("lose-request", "POST", READ);
        Task<?> teller = startTask(() -> transferOnce(proxied, "id", 10));
        assertThatThrownBy(() -> proxied.update(name, Duration.ZERO, tx -> add(tx, 1)))
                .isInstanceOf(UnavailableException.class);
        assertThat(proxy.count("POST", "/v1/locks/")).isZero();

        proxy.heal();
        teller.result().get();
        assertThat(balances(client)).containsExactly(90, 110);
    }
}
