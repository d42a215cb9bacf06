package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;

class UpdateTest extends UpdateTestBase {
    private final AtomicInteger runs = new AtomicInteger();

    /** Returns the paths of the proxied client's requests about locks and records, from an index on. */
    private List<String> paths(int from) {
        return proxy.requests().stream()
                .skip(from)
                .map(request -> request.getString("path"))
                .filter(path -> !path.equals("/v1/cluster") && !path.startsWith("/v1/sessions"))
                .toList();
    }

    /** Checks the requests of a call. A slow machine adds duplicates, so one of several tries has to match. */
    private void assertRequests(ThrowingCallable call, String... want) throws Throwable {
        List<String> got = List.of();
        for (int i = 0; i < 10 && !got.equals(List.of(want)); i++) {
            int before = proxy.requests().size();
            call.call();
            got = paths(before);
        }
        assertThat(got).containsExactly(want);
    }

    @Test
    void aTransferTakesTwoRequestsOrThreeWithAnId() throws Throwable {
        openAccounts();
        assertRequests(() -> proxied.updateAll(names, WAIT, txs -> transfer(txs, 0)), READ, COMMIT);
        assertRequests(() -> transferOnce(proxied, UUID.randomUUID().toString(), 0), READ, READ, COMMIT);

        transferOnce(client, "id", 1);
        assertRequests(() -> transferOnce(proxied, "id", 1), READ);
        assertThat(proxy.count("POST", "/v1/locks/")).isZero();
    }

    @Test
    void anUpdateWithoutChangesOpensNoSession() throws Exception {
        openAccounts();
        assertThat(number(proxied.update(first, WAIT, tx -> tx.get("balance")))).isEqualTo(100);
        assertThat(proxy.count("POST", "/v1/sessions")).isZero();
    }

    @Test
    void readsSeeTheOwnChanges() throws Exception {
        String odd = "k\"\\\u0000 \ud83d\udd12&";
        client.update(name, WAIT, tx -> {
            List.of("k1", "k2", "k\uffff", "other").forEach(key -> tx.put(key, bytes("old")));
            tx.put("empty", new byte[0]);
            return null;
        });

        List<LockRecord> listed = client.update(name, WAIT, tx -> {
            byte[] value = bytes("new");
            tx.put(odd, value);
            tx.put("k\ud83d\udd12", value);
            tx.delete("k1");
            tx.delete("k2");
            tx.put("k2", value);
            tx.put("outside", value);
            value[0] = 'x';
            tx.get("k2").orElseThrow()[0] = 'y';

            assertThat(tx.get("k1")).isEmpty();
            assertThat(tx.get("missing")).isEmpty();
            assertThat(tx.get("empty")).contains(new byte[0]);
            return tx.list("k");
        });

        assertThat(listed)
                .map(record -> record.key() + "=" + text(record.value()))
                .containsExactly(odd + "=new", "k2=new", "k\uffff=old", "k\ud83d\udd12=new");
        List<LockRecord> stored = client.update(name, WAIT, tx -> tx.list("k"));
        assertThat(stored).isEqualTo(listed);
    }

    @Test
    void aListHasAllItsPages() throws Exception {
        for (int i = 0; i < 6; i++) {
            String key = "k" + i;
            client.update(name, WAIT, tx -> {
                tx.put(key, new byte[1 << 20]);
                return null;
            });
        }
        List<LockRecord> listed = client.update(name, WAIT, tx -> tx.list(""));
        assertThat(listed).map(LockRecord::key).containsExactly("k0", "k1", "k2", "k3", "k4", "k5");
    }

    @Test
    void concurrentTransfersAreExact() throws Exception {
        List<Task<?>> tellers = new ArrayList<>();
        openAccounts();
        for (Fencelock locks : List.of(client, proxied, client, proxied)) {
            tellers.add(startTask(() -> {
                for (int i = 0; i < 5; i++) {
                    transferOnce(locks, "shared " + i, 10);
                    locks.updateAll(names, WAIT, txs -> transfer(txs, 1));
                }
                return null;
            }));
        }
        for (Task<?> teller : tellers) {
            teller.result().get();
        }

        assertThat(balances(client)).containsExactly(30, 170);
    }

    @Test
    void aWriteBeforeTheCommitMakesItRunAgainUnderTheLock() throws Exception {
        openAccounts();
        List<Integer> holders = new ArrayList<>();
        int balance = proxied.update(first, WAIT, tx -> {
            int sum = add(tx, 1);
            holders.add(claims(first).get(0));
            if (holders.size() == 1) {
                assertThatThrownBy(() -> proxied.unfenced().lock(first, WAIT)).hasMessageContaining("not reentrant");
                deposit(10);
            }
            return sum;
        });

        assertThat(balance).isEqualTo(111);
        assertThat(holders).containsExactly(0, 1);
        assertThat(balances(client)).containsExactly(111, 100);
        awaitClaims(first, 0, 0);
    }

    private void deposit(int amount) throws Exception {
        onAnotherThread(() -> client.update(first, WAIT, tx -> add(tx, amount)));
    }

    @Test
    void aConflictStartsOverWhateverTheFunctionDoesWithIt() throws Exception {
        openAccounts();
        for (boolean swallow : List.of(true, false)) {
            runs.set(0);
            proxied.update(first, WAIT, tx -> {
                add(tx, 1);
                if (runs.incrementAndGet() == 1) {
                    deposit(10);
                    // Members refuse a later read only if they have compacted the snapshot's revision.
                    proxy.answer("POST", 412, "{\"type\": \"#moved\", \"detail\": \"compacted\"}");
                    assertThatThrownBy(() -> tx.get("other")).isInstanceOf(FencelockException.class);
                    proxy.heal();
                    if (!swallow) {
                        throw new IOException("wrapped");
                    }
                }
                return null;
            });
            assertThat(runs).hasValue(2);
        }
        assertThat(balances(client)).containsExactly(122, 100);
    }

    @Test
    void itWaitsForAHolder() throws Exception {
        openAccounts();
        Task<?> teller;
        try (RenewedLock holder = client.unfenced().lock(first, WAIT)) {
            assertThatThrownBy(() -> proxied.updateAll(names, Duration.ZERO, txs -> transfer(txs, 10)))
                    .isInstanceOf(LockedException.class);
            awaitClaims(first, 1, 0);

            teller = startTask(() -> transferOnce(proxied, "id", 10));
            awaitClaims(first, 1, 1);
            holder.records().put("balance", bytes(500));
        }

        teller.result().get();
        assertThat(balances(client)).containsExactly(490, 110);
    }

    @Test
    void itReleasesTheEarlierLocksIfOneStaysBusy() throws Exception {
        try (RenewedLock holder = client.unfenced().lock(second, WAIT)) {
            assertThatThrownBy(() -> proxied.updateAll(names, Duration.ofMillis(100), txs -> transfer(txs, 0)))
                    .isInstanceOf(LockedException.class);
            assertThat(proxy.count("POST", "/v1/locks/" + first)).isPositive();
            awaitClaims(first, 0, 0);
        }
    }

    @Test
    void aLostLockWritesNothing() throws Exception {
        assertThatThrownBy(() -> client.updateAll(names, WAIT, txs -> {
                    add(txs.of(first), 1); // this takes the locks, which are new
                    Object token =
                            inspect(first).getArray("holders").getObject(0).get("token");
                    Rig.breakLock(TokenHolder.of(first, Long.parseLong(token.toString())));
                    return null;
                }))
                .isInstanceOf(StaleException.class)
                .hasMessageContaining(first);
        assertThat(client.peek(first, "balance")).isEmpty();
    }

    @Test
    void interceptorsTakeNoPart() throws Exception {
        LockInterceptor refusing = new LockInterceptor() {
            @Override
            public void beforeLock(String lock) {
                throw new AssertionError("beforeLock");
            }

            @Override
            public Scope enter(TokenHolder holder) {
                throw new AssertionError("enter");
            }
        };
        try (Fencelock locks = Rig.client().interceptor(refusing).build()) {
            int balance = locks.update(name, WAIT, tx -> add(tx, 1));
            assertThat(balance).isEqualTo(1);
        }
    }

    @Test
    void aDeclineStaysDeclined() throws Exception {
        openAccounts();
        Outcome declined = transferOnce(client, "id", 150);
        deposit(100);
        Outcome repeated = proxied.updateOnce(names, request("id", 150), WAIT, txs -> {
            throw new AssertionError("the function has run");
        });

        assertThat(List.of(declined, repeated))
                .map(outcome -> text(outcome.result()) + " " + outcome.repeat())
                .containsExactly("declined false", "declined true");
        assertThatThrownBy(() -> transferOnce(client, "id", 10)).isInstanceOf(IDReusedException.class);
        assertThat(balances(client)).containsExactly(200, 100);
        assertThat(client.peekAll(name + "/")).map(LockRecord::key).containsExactly("balance", "balance");
    }

    @Test
    void aRefusalOfIdsIsNoOutage() throws Exception {
        proxied.ping();
        proxy.answer(501, "{\"type\": \"#plain-etcd\", \"detail\": \"use members\"}", 0);
        assertThatThrownBy(() -> transferOnce(proxied, "id", 10))
                .isInstanceOf(UsageException.class)
                .hasMessage("use members");
    }

    @Test
    void anErrorStoresNothing() throws Exception {
        openAccounts();
        IOException own = new IOException("own");
        assertThatThrownBy(() -> client.updateOnce(names, request("id", 10), WAIT, txs -> {
                    transfer(txs, 10);
                    throw own;
                }))
                .isSameAs(own);
        UnavailableException foreign = new UnavailableException("another cluster");
        assertThatThrownBy(() -> client.update(first, WAIT, tx -> {
                    runs.incrementAndGet();
                    throw foreign;
                }))
                .isSameAs(foreign);

        assertThat(runs).hasValue(1);
        assertThat(transferOnce(client, "id", 10).repeat()).isFalse();
        assertThat(balances(client)).containsExactly(90, 110);
    }

    @Test
    void theLargestAndTheSmallestRequestsAreStored() throws Exception {
        byte[] result = new byte[4 << 10];
        Request largest = new Request("/\u00e4\u0000".repeat(32), first, new byte[64 << 10], Duration.ofDays(3650));
        Request smallest = new Request("x", second, new byte[0], Duration.ofMillis(600_001));
        for (boolean repeat : List.of(false, true)) {
            assertThat(client.updateOnce(names, largest, WAIT, txs -> {
                        IntStream.range(0, 100).forEach(n -> txs.of(first).put("k" + n, new byte[(1 << 20) / 100]));
                        return result;
                    }))
                    .isEqualTo(new Outcome(result, repeat));
            assertThat(client.updateOnce(names, smallest, WAIT, txs -> null))
                    .isEqualTo(new Outcome(new byte[0], repeat));
        }

        Request brief = new Request("brief", first, new byte[0], Duration.ofNanos(1));
        assertThat(client.updateOnce(names, brief, WAIT, txs -> null).repeat()).isFalse();
    }

    @Test
    void whatExceedsALimitIsNotSent() throws Exception {
        openAccounts();
        List<String> many = IntStream.range(0, 26).mapToObj(n -> name + "/" + n).toList();
        List<ThrowingCallable> calls = List.of(
                () -> request("", 1),
                () -> request("\u00e4".repeat(65), 1),
                () -> request("\ud83d", 1),
                () -> request("id", "x".repeat((64 << 10) + 1)),
                () -> new Request("id", first, new byte[0], Duration.ZERO),
                () -> proxied.updateOnce(List.of(second), request("id", 1), WAIT, txs -> null),
                () -> proxied.updateOnce(names, request("id", 1), WAIT, txs -> new byte[(4 << 10) + 1]),
                () -> proxied.updateAll(many, WAIT, txs -> null),
                () -> proxied.updateAll(List.of(), WAIT, txs -> null),
                () -> proxied.updateAll(List.of(first, first), WAIT, txs -> null),
                () -> proxied.update("a//b", WAIT, tx -> null),
                () -> proxied.update(first, WAIT, tx -> {
                    IntStream.range(0, 101).forEach(n -> tx.delete("k" + n));
                    return null;
                }),
                () -> proxied.updateAll(names, WAIT, txs -> {
                    names.forEach(lock -> txs.of(lock).put("k", new byte[(1 << 19) + 1]));
                    return null;
                }));

        assertThat(calls)
                .allSatisfy(call -> assertThatIllegalArgumentException().isThrownBy(call));
        assertThat(proxy.count("POST", COMMIT)).isZero();
    }

    @Test
    void aSwallowedFailureCommitsNothing() throws Exception {
        openAccounts();
        List<CheckedConsumer<Txs, Exception>> mistakes = List.of(
                txs -> txs.of("other"),
                txs -> txs.of(first).put("", new byte[0]),
                txs -> txs.of(first).put("key", null),
                txs -> txs.of(first).list("\ud83d"),
                txs -> {
                    Thread.currentThread().interrupt();
                    txs.of(first).get("unread");
                },
                txs -> {
                    proxy.answer(401, WRONG_PASSWORD, 0);
                    txs.of(first).get("unread");
                });

        for (CheckedConsumer<Txs, Exception> mistake : mistakes) {
            List<Throwable> swallowed = new ArrayList<>();
            Throwable thrown = catchThrowable(() -> proxied.updateAll(names, WAIT, txs -> {
                transfer(txs, 10);
                swallowed.add(catchThrowable(() -> mistake.accept(txs)));
                proxy.heal();
                return null;
            }));
            assertThat(swallowed).doesNotContainNull().containsExactly(thrown);
        }
        assertThat(balances(client)).containsExactly(100, 100);
    }

    @Test
    void workThatOutlastsTheFunctionIsRefused() throws Exception {
        openAccounts();
        Tx escaped = client.update(first, WAIT, tx -> tx);
        assertThatThrownBy(() -> escaped.delete("balance")).isInstanceOf(UsageException.class);

        for (Object lazy : List.of(new CompletableFuture<>(), names.stream(), names.iterator(), names.spliterator())) {
            assertThatIllegalStateException()
                    .isThrownBy(() -> client.update(first, WAIT, tx -> {
                        add(tx, 1);
                        return lazy;
                    }))
                    .withMessageContaining("has not committed");
        }

        proxy.inject("hang", "POST", READ);
        assertThatThrownBy(() -> proxied.update(first, WAIT, tx -> {
                    tx.delete("balance");
                    startTask(() -> tx.get("other"));
                    Rig.await("the read is under way", () -> proxy.count("POST", READ) > 0);
                    return null;
                }))
                .hasMessageContaining("another thread");
        assertThat(balances(client)).containsExactly(100, 100);
    }

    @Test
    void nestingIsRefused() throws Exception {
        assertThatThrownBy(() -> client.update(first, WAIT, outer -> proxied.update(second, WAIT, tx -> add(tx, 1))))
                .isInstanceOf(UsageException.class)
                .hasMessageContaining("updateAll");

        client.runWithLock(first, WAIT, lock -> {
            assertThatThrownBy(() -> client.updateAll(names, WAIT, txs -> null))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("not reentrant");
            client.update(second, WAIT, tx -> add(tx, 1));
        });
        assertThat(balances(client)).containsExactly(0, 1);
    }

    @Test
    void aClosedClientIsRefused() {
        client.close();
        assertThatIllegalStateException().isThrownBy(() -> client.update(first, WAIT, tx -> null));
        assertThatIllegalStateException().isThrownBy(() -> client.peek(first, "balance"));
        assertThatIllegalStateException().isThrownBy(() -> client.peekAll(""));
    }

    @Test
    void aWrapperIsToldWhatToOverride() {
        InvocationHandler forward = (self, method, arguments) -> method.isDefault()
                ? InvocationHandler.invokeDefault(self, method, arguments)
                : method.invoke(client, arguments);
        Fencelock wrapper = (Fencelock) java.lang.reflect.Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {Fencelock.class}, forward);

        Map<String, ThrowingCallable> calls = Map.of(
                "updateAll", () -> wrapper.update(first, WAIT, tx -> null),
                "updateOnce", () -> transferOnce(wrapper, "id", 1),
                "peek", () -> wrapper.peek(first, "balance"),
                "peekAll", () -> wrapper.peekAll(""));
        calls.forEach((method, call) -> assertThatThrownBy(call).hasMessageContaining("override " + method + ","));
    }
}
