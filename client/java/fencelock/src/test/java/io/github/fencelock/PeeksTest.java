package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class PeeksTest extends UpdateTestBase {
    @Test
    void aHolderDelaysNoPeek() throws Exception {
        String odd = "a&b=+ %\u00e4";
        client.runWithLocks(names, WAIT, held -> {
            held.commit(Map.of(
                    second, new Changes().put(odd, new byte[] {0, -1}).put("empty", new byte[0])));

            assertThat(proxied.peek(second, odd)).contains(new byte[] {0, -1});
            assertThat(proxied.peek(second, "empty")).contains(new byte[0]);
            assertThat(proxied.peek(second, "missing")).isEmpty();
            assertThat(proxied.peekAll(name + "/").toList())
                    .usingRecursiveComparison()
                    .isEqualTo(List.of(
                            new LockRecord(second, odd, new byte[] {0, -1}),
                            new LockRecord(second, "empty", new byte[0])));
            assertThat(proxied.peekAll(first + "/")).isEmpty();
        });
        assertThat(proxy.count("POST", "/v1/")).isZero();
    }

    @Test
    void pagesAreReadLazilyAtOneRevision() throws Exception {
        openAccounts();
        for (int batch = 0; batch < 11; batch++) {
            String prefix = "filler/" + batch + "/";
            client.update(first, WAIT, tx -> {
                IntStream.range(0, 100).forEach(n -> tx.put(prefix + n, bytes(0)));
                return null;
            });
        }

        Stream<LockRecord> listing = proxied.peekAll(name + "/");
        assertThat(proxy.count("GET", "/v1/peek")).isZero();
        Iterator<LockRecord> records = listing.iterator();
        List<LockRecord> seen = new ArrayList<>(List.of(records.next()));
        assertThat(proxy.requests()).noneMatch(request -> request.toString().contains("after="));

        transferOnce(client, "id", 10);
        records.forEachRemaining(seen::add);
        assertThat(proxy.requests()).anyMatch(request -> request.toString().contains("after="));
        assertThat(seen)
                .hasSize(1102)
                .filteredOn(record -> record.key().equals("balance"))
                .map(record -> text(record.value()))
                .containsExactly("100", "100");
    }

    @Test
    void aProxysPageIsNeitherAValueNorAMissingRecord() throws Exception {
        openAccounts();
        proxied.ping();
        for (int status : List.of(200, 404)) {
            proxy.answer(status, "<html>maintenance</html>", 1);
            assertThat(number(proxied.peek(first, "balance"))).isEqualTo(100);
            proxy.answer(status, "{}", 1);
            assertThat(proxied.peekAll(name + "/")).hasSize(2);
        }

        proxy.answer(404, "{\"detail\": \"no such route\"}", 0);
        assertThatThrownBy(() -> proxied.peek(first, "balance")).hasMessage("no such route");
    }

    @Test
    void aListingThatFailsThrows() throws Exception {
        assertThatIllegalArgumentException().isThrownBy(() -> client.peek(first, ""));
        assertThatIllegalArgumentException().isThrownBy(() -> client.peekAll("\ud83d"));
        assertThatIllegalArgumentException()
                .isThrownBy(() -> client.peekAll("a#/").count());

        Thread.currentThread().interrupt();
        assertThatThrownBy(() -> client.peekAll(name + "/").count()).hasCauseInstanceOf(InterruptedException.class);
        assertThat(Thread.interrupted()).isTrue();

        proxied.ping();
        proxy.answer(410, "{\"type\": \"#compacted\", \"detail\": \"start over\"}", 0);
        assertThatThrownBy(() -> proxied.peekAll(name + "/").count()).hasMessage("start over");
    }

    @Test
    void aReadOnlyUserCanPeekButNotUpdate() throws Exception {
        JsonObject cluster = Rig.control("/clusters", Map.of("users", true));
        String url = cluster.getArray("http").getString(0);
        try (Fencelock ann = Rig.client().endpoints(url).login("ann", "secret").build();
                Fencelock viewer =
                        Rig.client().endpoints(url).login("viewer", "secret").build()) {
            var grant = new ProcessBuilder(
                    Rig.variable("FENCELOCK_BIN"), "auth", "grant", "viewer", "--prefix", "orders/", "--read-only");
            grant.environment()
                    .putAll(Map.of(
                            "FENCELOCK_CLIENT_ENDPOINTS",
                                    cluster.getArray("endpoints").getString(0),
                            "FENCELOCK_CLIENT_USER", "root",
                            "FENCELOCK_CLIENT_PASSWORD", "secret",
                            "FENCELOCK_NEW_PASSWORD", "secret"));
            Process process = grant.redirectErrorStream(true).start();
            String output = text(process.getInputStream().readAllBytes());
            assertThat(process.waitFor()).as(output).isZero();

            for (String id : List.of("with the lock", "without it")) {
                Request request = new Request(id, "orders/1", new byte[0], WAIT);
                ann.updateOnce(List.of("orders/1"), request, WAIT, txs -> bytes(add(txs.of("orders/1"), 1)));
            }

            assertThatThrownBy(() -> viewer.update("orders/1", WAIT, tx -> add(tx, 1)))
                    .isInstanceOf(UsageException.class);
            assertThat(number(viewer.peek("orders/1", "balance"))).isEqualTo(2);
            assertThat(viewer.peekAll("orders/")).map(LockRecord::lock).containsExactly("orders/1");
            assertThatThrownBy(() -> viewer.peek("teams/1", "balance")).isInstanceOf(UsageException.class);
            assertThatThrownBy(() -> viewer.peekAll("").count()).isInstanceOf(UsageException.class);
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }
}
