package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class SettingsTest extends ClientTestBase {
    /** Returns a builder with these variables, given as NAME=value without "FENCELOCK_". */
    private static Fencelock.Builder environment(String... variables) {
        Map<String, String> environment = new HashMap<>();
        for (String variable : variables) {
            String[] parts = variable.split("=", 2);
            environment.put("FENCELOCK_" + parts[0], parts[1]);
        }
        return new Fencelock.Builder(environment).ttl(WAIT);
    }

    private static void lockOnce(Fencelock.Builder builder, String name) throws InterruptedException {
        try (Fencelock client = builder.build()) {
            client.withLock(name, WAIT, lock -> null);
        }
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            CLIENT_ENDPOINTS=a:2379                  | set FENCELOCK_HTTP
            CONFIG=fencelock.yaml                    | set FENCELOCK_HTTP
            HTTP=http://a:2382/v1                    | endpoint 1 is invalid
            HTTP=a,,b                                | endpoint 2 is invalid
            HTTP=https://ann:hunter2%@a              | percent-encoded
            HTTP=a,http://ann:hunter2@b              | first URL
            HTTP=ann:hunter2@a                       | endpoint 1 would get the password or JWT unencrypted
            HTTP=http://ann:hunter2@a,192.0.2.1      | endpoint 2 would get the password or JWT unencrypted
            HTTP=ann:hunter2@127.0.0.1.example       | unencrypted
            HTTP=a CLIENT_USER=a CLIENT_PASSWORD=b   | unencrypted
            HTTP=a:99999                             | invalid host or port
            HTTP=https://a,http://b                  | must begin with https://
            HTTP=http://a TLS_DIR=certs              | must begin with https://
            CLIENT_USER=ann:hunter2                  | FENCELOCK_CLIENT_PASSWORD
            CLIENT_PASSWORD=hunter2                  | set FENCELOCK_CLIENT_USER
            CLIENT_JWT_FILE=hunter2.b.c              | has only a JWT
            CLIENT_JWT_FILE=pom.xml                  | has only a JWT
            CLIENT_JWT_FILE=a CLIENT_PASSWORD=b      | remove one
            CLIENT_KEY=ann.key                       | both the client's certificate and its key
            CLIENT_CACERT=missing.pem                | missing.pem
            CLIENT_CACERT=pom.xml                    | has no certificate
            """)
    void invalidVariablesAreRefused(String variables, String cure) {
        assertThatIllegalArgumentException()
                .isThrownBy(environment(variables.split(" "))::build)
                .withMessageContaining(cure)
                .withMessageNotContaining("hunter2");
    }

    @Test
    void endpointsHaveDefaults() {
        assertThat(Settings.resolve(null, null, null, Map.of()).members())
                .containsExactly(URI.create("http://127.0.0.1:2382"));
        assertThat(Settings.resolve(List.of("a", " [::1]:1", "http://b/", "a:2382"), null, null, Map.of())
                        .members())
                .map(URI::toString)
                .containsExactly("http://a:2382", "http://[::1]:1", "http://b");
    }

    @Test
    void loginsWithoutTlsGoOnlyToThisHostOrAfterHttp(@TempDir Path directory) throws Exception {
        Path jwt = Files.writeString(directory.resolve("jwt"), "a.b.c");
        List<String> allowed = List.of("127.0.0.2", "LOCALHOST:1", "[::1]:1", "0.0.0.0", "http://a.example:1");
        environment().endpoints(allowed).jwtFile(jwt).build().close();

        assertThatIllegalArgumentException()
                .isThrownBy(environment().endpoints("a.example").jwtFile(jwt)::build)
                .withMessageContaining("unencrypted");
    }

    @Test
    void usersLogIn() throws Exception {
        JsonObject cluster = Rig.control("/clusters", Map.of("users", true, "tls", true));
        String url = cluster.getArray("http").getString(0);
        Path ca = Path.of(cluster.getString("ca"));

        try (Fencelock ann =
                environment().endpoints(url).tls(ca).login("ann", "secret").build()) {
            assertThatThrownBy(() -> ann.unfenced().lock("other", WAIT))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("ask an administrator");
            ann.withLock("orders/" + "ü".repeat(124), WAIT, lock -> null);
            ann.unfenced().tryHold("orders/hold", WAIT).orElseThrow().release();
            assertThatThrownBy(() -> ann.unfenced().lock("other", WAIT)).isInstanceOf(UsageException.class);

            lockOnce(
                    environment("HTTP=" + url, "CLIENT_CACERT=" + ca, "CLIENT_USER=ann", "CLIENT_PASSWORD=secret"),
                    "orders/1");
            lockOnce(environment("HTTP=" + url.replace("//", "//ann:s%65cret@"), "CLIENT_CACERT=" + ca), "orders/1");
            lockOnce(environment().endpoints(url).tls(ca).login("ann", "secret"), "teams/shop/eu/1");
            assertThatThrownBy(
                            () -> lockOnce(environment().endpoints(url).tls(ca).login("ann", "wrong"), "orders/1"))
                    .isInstanceOf(UsageException.class);
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void certificatesComeFromADirectoryOrASupplier() throws Exception {
        JsonObject cluster = Rig.control("/clusters", Map.of("client_certs", true));
        String address = cluster.getArray("http").getString(0).replace("https://", "");
        Path ca = Path.of(cluster.getString("ca"));
        String directory = "TLS_DIR=" + ca.getParent();

        try (Fencelock distrustful =
                environment().endpoints("https://" + address).build()) {
            lockOnce(environment("HTTP=" + address, directory), name);
            lockOnce(environment("HTTP=" + address, directory, "CLIENT_USER=ann"), name);
            assertThatIllegalArgumentException()
                    .isThrownBy(environment("HTTP=" + address, directory, "CLIENT_USER=anne")::build)
                    .withMessageContaining("no certificate for FENCELOCK_CLIENT_USER");

            SSLContext context =
                    new PemFiles(ca, Path.of(cluster.getString("cert")), Path.of(cluster.getString("key"))).get();
            lockOnce(environment().endpoints(address).tls(() -> context), name);

            // A supplier that throws, as during a rotation, costs only one attempt. Its first call builds the client.
            var calls = new AtomicInteger();
            Supplier<SSLContext> rotating = () -> {
                if (List.of(2, 3).contains(calls.incrementAndGet())) {
                    throw new IllegalStateException("the key store is being replaced");
                }
                return context;
            };
            lockOnce(environment().endpoints(address).tls(rotating), name);

            assertThatThrownBy(() -> distrustful.unfenced().tryLock(name))
                    .isInstanceOf(UnavailableException.class)
                    .hasMessageContaining("check the CA");
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void aCertificateIsNotUsedBeforeItsKey(@TempDir Path directory) throws Exception {
        Rig.command(
                "cert",
                "create",
                "--tls-dir",
                directory.toString(),
                "--peers",
                "127.0.0.1:2380",
                "--client",
                "ann",
                "--client",
                "bob");
        assertThatIllegalArgumentException().isThrownBy(environment("TLS_DIR=" + directory, "CLIENT_USER=eve")::build);

        Path ca = directory.resolve("ca.pem");
        Path certificate = directory.resolve("ann.pem");
        Path key = directory.resolve("ann.key");
        PemFiles files = new PemFiles(ca, certificate, key);
        SSLContext first = files.get();

        Files.copy(directory.resolve("bob.pem"), certificate, StandardCopyOption.REPLACE_EXISTING);
        assertThatIllegalArgumentException()
                .isThrownBy(() -> new PemFiles(ca, certificate, key))
                .withMessageContaining("is not the key of");
        Moment replaced = Moment.now();
        Rig.await("the files are due to be checked", () -> replaced.age() > 1000);
        assertThat(files.get()).isSameAs(first);

        Files.copy(directory.resolve("bob.key"), key, StandardCopyOption.REPLACE_EXISTING);
        Rig.await("the new pair is loaded", () -> files.get() != first);

        SSLContext second = files.get();
        Fields.backdate(files, "checked", 1);
        assertThat(files.get()).as("the context of unchanged files").isSameAs(second);

        Files.writeString(ca, Files.readString(ca).repeat(2));
        Fields.backdate(files, "checked", 1);
        assertThat(onAnotherThread(files::get))
                .as("the context after a further change")
                .isNotSameAs(second);
    }
}
