package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonArray;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.AfterEach;

/** Gives each test two accounts, and a second client behind a proxy. */
abstract class UpdateTestBase extends ClientTestBase {
    static final String READ = "/v1/update/read";
    static final String COMMIT = "/v1/update/commit";

    final String first = name + "/a";
    final String second = name + "/b \u00e4%"; // its sequencer is escaped, and its name is not
    final List<String> names = List.of(second, first);

    final Proxy proxy = startProxy();
    final Fencelock proxied = proxy.client().build();

    @AfterEach
    void closeProxied() {
        proxy.heal();
        proxied.close();
    }

    static byte[] bytes(Object value) {
        return value.toString().getBytes(UTF_8);
    }

    static String text(byte[] value) {
        return new String(value, UTF_8);
    }

    static int number(Optional<byte[]> value) {
        return value.map(bytes -> Integer.parseInt(text(bytes))).orElse(0);
    }

    static int add(Tx tx, int amount) throws InterruptedException {
        int balance = number(tx.get("balance")) + amount;
        tx.put("balance", bytes(balance));
        return balance;
    }

    /** Puts 100 into each account. From then on, an update needs no lock. */
    void openAccounts() throws InterruptedException {
        client.updateAll(names, WAIT, txs -> add(txs.of(first), 100) + add(txs.of(second), 100));
    }

    byte[] transfer(Txs txs, int amount) throws InterruptedException {
        if (number(txs.of(first).get("balance")) < amount) {
            return bytes("declined");
        }
        add(txs.of(first), -amount);
        add(txs.of(second), amount);
        return bytes("paid");
    }

    Request request(String id, Object input) {
        return new Request(id, first, bytes(input), Duration.ofMinutes(10));
    }

    Outcome transferOnce(Fencelock locks, String id, int amount) throws InterruptedException {
        return locks.updateOnce(names, request(id, amount), WAIT, txs -> transfer(txs, amount));
    }

    List<Integer> balances(Fencelock locks) throws InterruptedException {
        return List.of(number(locks.peek(first, "balance")), number(locks.peek(second, "balance")));
    }

    void injectOnce(String fault, String path) {
        Rig.http("POST", proxy.control() + "/rules", Map.of("fault", fault, "path", path, "count", 1));
    }

    /** Sends the requests that the proxy has kept, and returns the statuses of their answers. */
    JsonArray deliver() {
        return (JsonArray) Rig.http("POST", proxy.control() + "/deliver", Map.of());
    }
}
