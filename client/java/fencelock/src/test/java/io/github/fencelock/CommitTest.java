package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatNullPointerException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.grack.nanojson.JsonArray;
import java.lang.reflect.InvocationHandler;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class CommitTest extends ClientTestBase {
    private static final String COMMIT = "/v1/commit";

    private final String first = name + "/a";
    private final String second = name + "/b \u00e4%"; // its sequencer is escaped, and its name in a refusal is not
    private final List<String> names = List.of(first, second);

    private final Proxy proxy = startProxy();
    private final Fencelock unlucky = proxy.client().build();

    @AfterEach
    void closeUnlucky() {
        proxy.heal();
        unlucky.close();
    }

    private static Changes balance(String value) {
        return new Changes().put("balance", value.getBytes(UTF_8));
    }

    private static String balance(RenewedLock lock) throws InterruptedException {
        return lock.records()
                .get("balance")
                .map(value -> new String(value, UTF_8))
                .orElse("none");
    }

    private static List<String> balances(LockSet held) throws InterruptedException {
        return List.of(balance(held.get(0)), balance(held.get(1)));
    }

    private Map<String, Changes> transfer() {
        return Map.of(first, balance("90"), second, balance("110"));
    }

    private List<String> manyNames(int count) {
        return IntStream.range(0, count).mapToObj(n -> name + "/" + n).toList();
    }

    /** Sends the requests that the proxy has kept, and returns the statuses of their answers. */
    private JsonArray deliver() {
        return (JsonArray) Rig.http("POST", proxy.control() + "/deliver", Map.of());
    }

    /** Starts a transfer, and waits until the proxy has kept it from the member. */
    private Task<?> startLostTransfer(LockSet held) throws Exception {
        proxy.inject("lose-request", "POST", COMMIT);
        Task<?> writer = startTask(() -> {
            held.commit(transfer());
            return null;
        });
        Rig.await("the commit is lost", () -> proxy.count("POST", COMMIT) > 0);
        return writer;
    }

    /** Interrupts a transfer whose attempts are lost. They are lost until the proxy is healed. */
    private void leaveTransferPending(LockSet held) throws Exception {
        Task<?> writer = startLostTransfer(held);
        writer.thread().interrupt();
        assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(InterruptedException.class);
    }

    @Test
    void oneLockCommitsPutsAndDeletes() throws Exception {
        String odd = "\"\\\u0000\u2028 \ud83d\udd12&";
        byte[] binary = {0, -1, -2};
        Changes changes = new Changes().put(odd, binary).put("empty", new byte[0]);
        binary[0] = 1;

        client.runWithLock(name, WAIT, lock -> {
            lock.records().put("old", binary);
            lock.records().commit(changes.delete("old").delete("missing"));
            lock.records().commit(new Changes());

            assertThat(lock.records().get(odd)).contains(new byte[] {0, -1, -2});
            assertThat(lock.records().get("empty")).contains(new byte[0]);
            assertThat(lock.records().get("old")).isEmpty();
        });
    }

    @Test
    void theLargestCommitIsApplied() throws Exception {
        List<String> many = manyNames(25);
        byte[] value = new byte[(1 << 20) / 100];
        Map<String, Changes> changes = new HashMap<>();
        for (String lock : many) {
            changes.put(lock, new Changes());
            List.of("a", "b", "c", "d").forEach(key -> changes.get(lock).put(key.repeat(1024), value));
        }

        client.runWithLocks(many, WAIT, held -> {
            held.commit(changes);
            for (RenewedLock lock : held) {
                assertThat(lock.records().get("d".repeat(1024))).contains(value);
            }
        });
    }

    @Test
    void badChangesAreRefused() {
        assertThatIllegalArgumentException().isThrownBy(() -> balance("1").delete("balance"));
        assertThatIllegalArgumentException()
                .isThrownBy(() -> new Changes().delete("key").delete("key"));
        assertThatNullPointerException().isThrownBy(() -> new Changes().put("key", null));
        for (String key : List.of("", "\u00e4".repeat(513), "\ud83d")) {
            assertThatIllegalArgumentException().isThrownBy(() -> new Changes().delete(key));
        }
    }

    @Test
    void badCommitsAreRefusedBeforeAnythingIsSent() throws Exception {
        Changes hundred = new Changes();
        IntStream.range(0, 100).forEach(n -> hundred.delete("key" + n));
        Changes largest = new Changes().put("key", new byte[1 << 20]);

        unlucky.runWithLocks(names, WAIT, held -> {
            assertThatIllegalArgumentException()
                    .isThrownBy(() -> held.commit(Map.of(first, balance("1"), "other", balance("1"))))
                    .withMessageContaining("other");
            assertThatIllegalArgumentException()
                    .isThrownBy(() -> held.commit(Map.of(first, hundred, second, balance("1"))))
                    .withMessageContaining("100 changes");
            assertThatIllegalArgumentException()
                    .isThrownBy(() -> held.commit(Map.of(first, largest, second, balance("1"))))
                    .withMessageContaining("1 MiB");
        });
        assertThatIllegalArgumentException()
                .isThrownBy(() -> unlucky.runWithLocks(manyNames(26), WAIT, held -> held.commit(Map.of())))
                .withMessageContaining("at most 25");

        assertThat(proxy.count("GET", "/v1/kv/") + proxy.count("POST", COMMIT)).isZero();
    }

    @Test
    void locksOfTwoClientsCannotCommitTogether() throws Exception {
        InvocationHandler route = (self, method, arguments) -> method.isDefault()
                ? InvocationHandler.invokeDefault(self, method, arguments)
                : method.invoke(arguments[0].equals(first) ? client : unlucky, arguments);
        Fencelock wrapper = (Fencelock) java.lang.reflect.Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {Fencelock.class}, route);

        wrapper.runWithLocks(names, WAIT, held -> {
            assertThatThrownBy(() -> held.commit(transfer())).isInstanceOf(UsageException.class);
            assertThat(balances(held)).containsExactly("none", "none");
        });
    }

    @Test
    void aCommitIsProgressForEveryLock() throws Exception {
        client.runWithLocks(names, WAIT, held -> {
            Moment before = Fields.backdate(Fields.get(held.get(1), "watchdog"), "advanced", 1);
            held.commit(Map.of(first, balance("1")));
            assertThat(held.get(1)).extracting("watchdog.advanced").isNotEqualTo(before);
        });
    }

    @Test
    void aCommitSucceedsIfItsAnswerIsLostOrItIsDuplicated() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            for (String fault : List.of("lose-answer", "duplicate")) {
                Rig.http("POST", proxy.control() + "/rules", Map.of("fault", fault, "path", COMMIT, "count", 1));
                held.commit(Map.of(first, balance(fault), second, balance(fault).delete("missing")));
                assertThat(balances(held)).containsExactly(fault, fault);
            }
        });
    }

    @Test
    void aLateDuplicateOverwritesNothing() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            proxy.inject("duplicate-later", "POST", COMMIT);
            held.commit(transfer());
            held.get(1).records().put("balance", "7".getBytes(UTF_8));

            assertThat(deliver()).containsOnly(412);
            assertThat(balances(held)).containsExactly("90", "7");
        });
    }

    @Test
    void aCommitIsUncertainIfSomeoneElseHasWrittenWithItsToken() throws Exception {
        client.runWithLocks(names, WAIT, held -> {
            held.commit(Map.of(first, balance("90")));
            Rig.command(
                    "kv",
                    "put",
                    second,
                    "balance",
                    "7",
                    "--sequencer",
                    held.get(1).sequencer());

            assertThatThrownBy(() -> held.commit(transfer())).isInstanceOf(UncertainException.class);
            assertThat(balances(held)).containsExactly("90", "7");
        });
    }

    @Test
    void aReadOfAnyLockSettlesAPendingCommit() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            leaveTransferPending(held);
            proxy.heal();

            assertThat(balance(held.get(1))).isEqualTo("110");
            assertThat(deliver()).containsOnly(412);
            assertThat(balance(held.get(0))).isEqualTo("90");
        });
    }

    @Test
    void aWriteOfAnyLockSettlesAPendingCommit() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            leaveTransferPending(held);
            proxy.heal();

            held.get(1).records().delete("balance");
            assertThat(deliver()).containsOnly(412);
            assertThat(balances(held)).containsExactly("90", "none");
        });
    }

    @Test
    void aLockOutlivesAnotherThatIsBrokenWhileACommitIsPending() {
        assertThatThrownBy(() -> unlucky.runWithLocks(names, WAIT, held -> {
                    leaveTransferPending(held);
                    Rig.breakLock(held.get(1));
                    proxy.heal();

                    assertThat(balance(held.get(0))).isEqualTo("none");
                    assertThat(held).map(RenewedLock::isHeld).containsExactly(true, false);
                    held.get(0).records().commit(balance("7"));
                    assertThat(deliver()).containsOnly(409);
                    assertThat(balance(held.get(0))).isEqualTo("7");
                }))
                .isInstanceOf(LostAtEndException.class)
                .hasMessageContaining(second);
    }

    @Test
    void aLockOutlivesAnotherThatIsReleasedDuringACommit() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            Task<?> writer = startLostTransfer(held);
            held.get(0).close();
            assertThatThrownBy(writer.result()::get).hasCauseInstanceOf(UncertainException.class);
            proxy.heal();

            held.get(1).records().put("balance", "7".getBytes(UTF_8));
            assertThat(proxy.requests())
                    .anyMatch(request -> COMMIT.equals(request.getString("path")) && request.getInt("status") == 409);
            assertThat(balance(held.get(1))).isEqualTo("7");
            assertThatThrownBy(() -> held.commit(Map.of(second, balance("8"))))
                    .isInstanceOf(StaleException.class)
                    .hasMessageContaining(first);
        });
    }

    @Test
    void aBrokenLockRefusesTheCommitEvenIfItHasNoChanges() {
        assertThatThrownBy(() -> client.runWithLocks(names, WAIT, held -> {
                    held.commit(transfer());
                    Rig.breakLock(held.get(1));

                    Throwable refusal = catchThrowable(() -> held.commit(Map.of(first, balance("7"))));
                    if (refusal instanceof UncertainException) { // the machine is slow, so the request was hedged
                        refusal = refusal.getCause();
                    }
                    assertThat(refusal).isInstanceOf(StaleException.class).hasMessageStartingWith("the lock " + second);
                    assertThat(balance(held.get(0))).isEqualTo("90");
                }))
                .isInstanceOf(LostAtEndException.class);
    }

    @Test
    void aCommitStaysPendingWhileTheStoreIsFull() throws Exception {
        unlucky.runWithLocks(names, WAIT, held -> {
            var full = Map.of("fault", "refuse", "path", COMMIT, "status", 507, "problem", "full");
            Rig.http("POST", proxy.control() + "/rules", full);
            assertThatThrownBy(() -> held.commit(transfer())).isInstanceOf(UncertainException.class);
            assertThatThrownBy(() -> balance(held.get(1))).isInstanceOf(UncertainException.class);

            proxy.heal();
            assertThat(balances(held)).containsExactly("90", "110");
        });
    }
}
