package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import org.junit.jupiter.api.Test;

/** Runs the Java code of docs/guides/kv.md. */
class StoreGuideTest extends ClientTestBase {
    private final String source = "accounts/" + name + "/a";
    private final String target = "accounts/" + name + "/b";

    static void transfer(Fencelock locks, String from, String to, long amount) throws Exception {
        if (amount <= 0) {
            throw new IllegalArgumentException("the amount must be positive");
        }
        locks.runWithLocks(List.of(from, to), Duration.ofSeconds(30), held -> {
            long source = Math.subtractExact(balance(held.get(0)), amount);
            long target = Math.addExact(balance(held.get(1)), amount);
            if (source < 0) {
                throw new IllegalStateException("not enough money");
            }
            held.commit(Map.of(from, setBalance(source), to, setBalance(target)));
        });
    }

    static long balance(RenewedLock account) throws InterruptedException {
        byte[] value = account.records()
                .get("balance")
                .orElseThrow(() -> new NoSuchElementException(account.name() + " has no balance"));
        return Long.parseLong(new String(value, UTF_8));
    }

    static Changes setBalance(long balance) {
        return new Changes().put("balance", Long.toString(balance).getBytes(UTF_8));
    }

    private void open(String account, String balance) throws InterruptedException {
        client.runWithLock(account, WAIT, lock -> lock.records().put("balance", balance.getBytes(UTF_8)));
    }

    @Test
    void transferChangesBothAccountsOrNeither() throws Exception {
        open(source, "100");
        assertThatThrownBy(() -> transfer(client, source, target, 10)).isInstanceOf(NoSuchElementException.class);

        open(target, "garbage");
        assertThatThrownBy(() -> transfer(client, source, target, 10)).isInstanceOf(NumberFormatException.class);

        open(target, "100");
        assertThatThrownBy(() -> transfer(client, source, target, 101)).hasMessage("not enough money");
        transfer(client, source, target, 10);

        assertThat(client.withLock(source, WAIT, StoreGuideTest::balance)).isEqualTo(90);
        assertThat(client.withLock(target, WAIT, StoreGuideTest::balance)).isEqualTo(110);
    }
}
