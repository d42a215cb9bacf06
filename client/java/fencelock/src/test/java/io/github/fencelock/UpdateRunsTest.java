package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests how often an update's function runs, and what its subtasks may do. */
class UpdateRunsTest extends UpdateTestBase {
    private final AtomicInteger runs = new AtomicInteger();

    /** Runs tasks in a StructuredTaskScope, whose first failure cancels the rest. Reflection needs no preview flag. */
    private static void inSubtasks(Callable<?>... tasks) throws Exception {
        Class<?> type = Class.forName("java.util.concurrent.StructuredTaskScope");
        try (var scope = (AutoCloseable) type.getMethod("open").invoke(null)) {
            for (Callable<?> task : tasks) {
                type.getMethod("fork", Callable.class).invoke(scope, task);
            }
            type.getMethod("join").invoke(scope);
        }
    }

    /** Starts a read in a subtask, and cancels it once the condition holds. */
    private static void cancelRead(Tx tx, Callable<Boolean> condition) {
        Callable<?> decline = () -> {
            Rig.await("the read is under way", condition);
            throw new IllegalStateException("declined");
        };
        assertThatThrownBy(() -> inSubtasks(() -> tx.get("balance"), decline)).hasRootCauseMessage("declined");
    }

    @ParameterizedTest
    @CsvSource({"blind,false", "get,false", "list,false", "subtasks,false", "blind,true", "get,true"})
    void withoutRivalsTheFunctionRunsOnce(String read, boolean withId) throws Exception {
        // The lock is new, then written, then beside a new one, and then both are written.
        for (List<String> locks : List.of(List.of(first), List.of(first), names, names)) {
            int before = runs.get();
            Iterator<String> keys = List.of("a" + before, "b" + before).iterator();
            CheckedFunction<Txs, byte[], Exception> load = txs -> {
                runs.incrementAndGet();
                Tx tx = txs.of(first);
                while (keys.hasNext()) {
                    String key = keys.next();
                    switch (read) {
                        case "get" -> tx.get(key);
                        case "list" -> tx.list(key);
                        case "subtasks" -> inSubtasks(() -> tx.get(key), () -> tx.list(key));
                        default -> {}
                    }
                    locks.forEach(lock -> txs.of(lock).put(key, bytes(1)));
                }
                return null;
            };

            if (withId) {
                client.updateOnce(locks, request("id " + before, 1), WAIT, load);
            } else {
                client.updateAll(locks, WAIT, load);
            }
            assertThat(runs).hasValue(before + 1);
        }

        assertThat(client.peekAll(name + "/")).hasSize(12);
        awaitClaims(first, 0, 0);
    }

    @Test
    void aHolderCanBorrowFromThePoolThatAWaitingUpdateUses() throws Exception {
        Semaphore pool = new Semaphore(1);
        Task<Integer> teller;
        try (RenewedLock holder = client.unfenced().lock(first, WAIT)) {
            teller = startTask(() -> proxied.update(first, WAIT, tx -> {
                pool.acquire();
                try {
                    return add(tx, 1);
                } finally {
                    pool.release();
                }
            }));
            awaitClaims(first, 1, 1);
            assertThat(pool.availablePermits()).isOne();
            holder.records().put("balance", bytes(500));
        }
        assertThat(teller.result().get()).isEqualTo(501);
    }

    /** Answers reads as a member does under a lock that is busy, or else new. */
    private void refuseReads(boolean busy) {
        String body = "{\"type\": \"#moved\", \"detail\": \"refused\", \"busy\": " + busy + "}";
        Rig.http(
                "POST",
                proxy.control() + "/rules",
                Map.of("fault", "refuse", "path", READ, "status", 412, "body", body));
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void aRefusedReadKeepsNoLockAndTriesNoneThatIsKnownToBeBusy(boolean known) throws Exception {
        RenewedLock holder = client.unfenced().lock(second, WAIT);
        refuseReads(known);
        proxied.updateAll(names, WAIT, txs -> {
            if (runs.incrementAndGet() == 1) {
                assertThatThrownBy(() -> txs.of(first).get("balance")).hasMessageContaining("will run again");
                assertThat(proxy.count("POST", "/v1/locks/") == 0).isEqualTo(known);
                awaitClaims(first, 0, 0);
                proxy.heal();
                holder.close();
            }
            return add(txs.of(first), 1);
        });
        assertThat(runs).hasValue(2);
        assertThat(balances(client)).containsExactly(1, 0);
    }

    @Test
    void aLockThatTheClientWaitsForIsNotTried() throws Exception {
        try (RenewedLock holder = client.unfenced().lock(name + "/b", WAIT)) {
            startTask(() -> proxied.withLock(holder.name(), WAIT, lock -> null));
            awaitClaims(holder.name(), 1, 1);
            assertThatThrownBy(() -> proxied.updateAll(List.of(first, holder.name()), Duration.ZERO, txs -> {
                        catchThrowable(() -> txs.of(first).get("balance"));
                        assertThat(proxy.count("POST", "/v1/locks/" + first)).isZero();
                        return null;
                    }))
                    .isInstanceOf(LockedException.class);
        }
    }

    @Test
    void aBusyLockIsReportedAsSuchFromASubtask() throws Exception {
        try (RenewedLock holder = client.unfenced().lock(first, WAIT)) {
            assertThatThrownBy(() -> proxied.update(first, Duration.ZERO, tx -> {
                        inSubtasks(() -> add(tx, 1));
                        return null;
                    }))
                    .isInstanceOf(LockedException.class);
        }
    }

    @Test
    void aSubtaskMayNeitherUpdateNorWaitForTheLock() throws Exception {
        List<Callable<?>> mistakes = List.of(
                () -> proxied.update(second, WAIT, tx -> add(tx, 1)),
                () -> client.withLock(first, Duration.ofSeconds(1), lock -> null));
        for (Callable<?> mistake : mistakes) {
            assertThatThrownBy(() -> client.update(first, WAIT, tx -> {
                        add(tx, 1);
                        inSubtasks(mistake);
                        return null;
                    }))
                    .hasRootCauseInstanceOf(UsageException.class);
        }
        assertThat(balances(client)).containsExactly(0, 0);
    }

    @Test
    void aCancelledReadLeavesTheUpdateIntact() throws Exception {
        openAccounts();
        proxy.inject("hang", "POST", READ);
        int balance = proxied.update(first, WAIT, tx -> {
            cancelRead(tx, () -> proxy.count("POST", READ) > 0);
            proxy.heal();
            return add(tx, runs.incrementAndGet());
        });
        assertThat(balance).isEqualTo(101);
        assertThat(balances(client)).containsExactly(101, 100);
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void aReadThatIsCancelledAfterAChangeFailsTheUpdate(boolean deletes) throws Exception {
        openAccounts();
        proxy.inject("hang", "POST", READ);
        assertThatThrownBy(() -> proxied.updateAll(names, WAIT, txs -> {
                    Task<?> half = startTask(() -> {
                        if (deletes) {
                            txs.of(second).delete("balance");
                        } else {
                            txs.of(second).put("balance", bytes(110));
                        }
                        return add(txs.of(first), -10);
                    });
                    Rig.await("the read is under way", () -> proxy.count("POST", READ) > 0);
                    half.thread().interrupt();
                    half.thread().join();
                    proxy.heal();
                    return null;
                }))
                .isExactlyInstanceOf(FencelockException.class)
                .hasMessageContaining("after its put or delete");
        assertThat(balances(client)).containsExactly(100, 100);
    }

    @Test
    void theCallerCanBeInterruptedDuringAnotherThreadsRead() throws Exception {
        openAccounts();
        proxy.inject("hang", "POST", READ);
        assertThatThrownBy(() -> proxied.updateAll(names, WAIT, txs -> {
                    Task<?> reader = startTask(() -> txs.of(first).get("other"));
                    Rig.await("the read is under way", () -> proxy.count("POST", READ) > 0);
                    Thread.currentThread().interrupt();
                    txs.of(second).put("balance", bytes(0));
                    try {
                        return txs.of(first).get("balance");
                    } finally {
                        assertThat(reader.result().isDone()).isFalse();
                    }
                }))
                .isInstanceOf(InterruptedException.class);
    }

    @Test
    void aReadThatIsLeftBehindKeepsNoLock() throws Exception {
        proxy.inject("hang", "POST", READ);
        List<Task<?>> readers = new ArrayList<>();
        assertThatThrownBy(() -> proxied.update(first, WAIT, tx -> {
                    readers.add(startTask(() -> tx.get("balance")));
                    Rig.await("the read is under way", () -> proxy.count("POST", READ) > 0);
                    return null;
                }))
                .isInstanceOf(UsageException.class);

        proxy.heal();
        readers.getFirst().thread().join();
        assertThat(proxy.count("POST", "/v1/locks/")).isPositive();
        awaitClaims(first, 0, 0);
    }

    /** The members freeze during the function. A stall of the machine adds time, so one of several tries has to match. */
    @ParameterizedTest
    @CsvSource({"true,true", "true,false", "false,true", "false,false"})
    void anOutageEndsTheCallFiveSecondsAfterItsWait(boolean newLock, boolean readsAgain) throws Exception {
        Rig.await("a call with a wait of a second fails within six", () -> {
            String lock = Rig.lockName();
            proxy.heal();
            proxied.update(newLock ? first : lock, WAIT, tx -> add(tx, 1));

            Moment began = Moment.now();
            Throwable thrown = catchThrowable(() -> proxied.update(lock, Duration.ofSeconds(1), tx -> {
                add(tx, 1);
                proxy.inject("hang", "", "/v1/");
                return readsAgain ? tx.get("other") : null;
            }));

            Class<?> want = readsAgain ? UnavailableException.class : UncertainException.class;
            return want.isInstance(thrown) && began.age() >= 5000 && began.age() < 6800;
        });
    }
}
