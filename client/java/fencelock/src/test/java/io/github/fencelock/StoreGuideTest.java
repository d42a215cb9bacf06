package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.Test;

/** Runs the Java code of docs/guides/kv.md. */
class StoreGuideTest extends ClientTestBase {
    private final String source = "accounts/" + name + "/a";
    private final String target = "accounts/" + name + "/b";

    static String transfer(Fencelock locks, String id, String from, String to, long amount) throws Exception {
        if (amount <= 0) {
            throw new IllegalArgumentException("the amount must be positive");
        }
        var request = new Request(id, from, (amount + " to " + to).getBytes(UTF_8), Duration.ofHours(1));
        var outcome = locks.updateOnce(List.of(from, to), request, Duration.ofSeconds(30), txs -> {
            String result = move(txs.of(from), txs.of(to), amount);
            return result.getBytes(UTF_8);
        });
        return new String(outcome.result(), UTF_8);
    }

    static String move(Tx from, Tx to, long amount) throws InterruptedException {
        Optional<Long> debited = from.get("balance").map(value -> Long.valueOf(new String(value, UTF_8)));
        Optional<Long> credited = to.get("balance").map(value -> Long.valueOf(new String(value, UTF_8)));
        if (debited.isEmpty() || credited.isEmpty()) {
            return "no such account";
        }
        if (debited.get() < amount) {
            return "not enough money";
        }
        long sum = Math.addExact(credited.get(), amount);
        from.put("balance", Long.toString(debited.get() - amount).getBytes(UTF_8));
        to.put("balance", Long.toString(sum).getBytes(UTF_8));
        return "paid";
    }

    @Test
    void everyAttemptGetsTheSameAnswer() throws Exception {
        open(source, "100");
        assertThat(transfer(client, "1", source, target, 10)).isEqualTo("no such account");

        open(target, "garbage");
        assertThatThrownBy(() -> transfer(client, "2", source, target, 10)).isInstanceOf(NumberFormatException.class);

        open(target, "100");
        assertThat(transfer(client, "2", source, target, 10)).isEqualTo("paid");
        assertThat(transfer(client, "2", source, target, 10)).isEqualTo("paid");
        assertThatThrownBy(() -> transfer(client, "2", source, target, 20)).isInstanceOf(IDReusedException.class);

        assertThat(transfer(client, "3", source, target, 95)).isEqualTo("not enough money");
        assertThat(transfer(client, "4", target, source, 50)).isEqualTo("paid");
        assertThat(transfer(client, "3", source, target, 95)).isEqualTo("not enough money");
        assertThat(client.peekAll("accounts/" + name + "/"))
                .map(record -> new String(record.value(), UTF_8))
                .containsExactly("140", "60");
    }

    private void open(String account, String balance) throws InterruptedException {
        client.runWithLock(account, WAIT, lock -> lock.records().put("balance", balance.getBytes(UTF_8)));
    }
}
