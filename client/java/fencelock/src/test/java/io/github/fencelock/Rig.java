package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonParserException;
import com.grack.nanojson.JsonWriter;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;

/** The members and databases of the rig in test/integration/clients, for the tests of all modules. */
public final class Rig {
    /** How long a test waits for something that must happen. */
    public static final Duration TIMEOUT = Duration.ofMinutes(1);

    private static final HttpClient HTTP =
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private Rig() {}

    public static String variable(String name) {
        String value = System.getenv(name);
        if (value == null) {
            throw new IllegalStateException(name + " is not set: run the tests in the rig, as README.md describes");
        }
        return value;
    }

    public static List<String> endpoints() {
        return List.of(variable("FENCELOCK_HTTP").split(","));
    }

    /** Returns a builder for the shared members, with a TTL that outlasts a stall of the machine. */
    public static Fencelock.Builder client() {
        return Fencelock.builder().endpoints(endpoints()).ttl(TIMEOUT);
    }

    /** Returns a lock name that no other test uses. */
    public static String lockName() {
        return "java/" + UUID.randomUUID();
    }

    /** Creates an empty database in "postgresql" or "mysql", and returns its JDBC URL, which includes the user. */
    public static String newDatabase(String kind) {
        return jdbcUrl(control("/databases/" + kind, Map.of()).getString("url"));
    }

    /** Converts one of the rig's URLs for PostgreSQL's or MariaDB's driver. */
    public static String jdbcUrl(String url) {
        URI uri = URI.create(url);
        String driver = uri.getScheme().replace("mysql", "mariadb");
        String options = driver.equals("mariadb") ? "&sslMode=disable" : ""; // the rig's server has no TLS
        return "jdbc:%s://%s:%s%s?user=%s%s"
                .formatted(driver, uri.getHost(), uri.getPort(), uri.getPath(), uri.getUserInfo(), options);
    }

    /** Posts to a path of the control API. */
    public static JsonObject control(String path, Map<String, ?> body) {
        return (JsonObject) http("POST", variable("TEST_RIG") + path, body);
    }

    /** Sends a request that must succeed, and returns the JSON of its response, or null. An empty body is left out. */
    public static Object http(String method, String url, Map<String, ?> body) {
        HttpRequest request = HttpRequest.newBuilder(URI.create(url))
                .method(method, HttpRequest.BodyPublishers.ofString(body.isEmpty() ? "" : JsonWriter.string(body)))
                .timeout(TIMEOUT)
                .build();

        try {
            HttpResponse<String> response = HTTP.send(request, HttpResponse.BodyHandlers.ofString());
            if (response.statusCode() / 100 != 2) {
                throw new AssertionError(request + ": " + response.statusCode() + " " + response.body());
            }
            return response.body().isBlank() ? null : JsonParser.any().from(response.body());
        } catch (IOException | InterruptedException | JsonParserException e) {
            throw new AssertionError(request.toString(), e);
        }
    }

    /** Runs the fencelock command, which must succeed, and returns its standard output. */
    public static String command(String... arguments) throws IOException, InterruptedException {
        List<String> command = new ArrayList<>(List.of(arguments));
        command.add(0, variable("FENCELOCK_BIN"));

        Process process = new ProcessBuilder(command).start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        if (process.waitFor() != 0) {
            throw new AssertionError(
                    command + ": " + new String(process.getErrorStream().readAllBytes(), UTF_8));
        }
        return output;
    }

    /** Runs a command of the guides, which must succeed, with a database's JDBC URL, and returns all its output. */
    public static String runInGuide(String jdbcUrl, String... command) throws IOException, InterruptedException {
        var builder = new ProcessBuilder(command).redirectErrorStream(true);
        Path bin = Path.of(variable("FENCELOCK_BIN")).getParent();
        builder.environment().put("PATH", bin + File.pathSeparator + variable("PATH"));
        builder.environment().put("DATABASE_URL", jdbcUrl.substring("jdbc:".length()));

        Process process = builder.start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        if (process.waitFor() != 0) {
            throw new AssertionError(command[0] + ": " + output);
        }
        return output;
    }

    /** Breaks a holder's lock, with the reason "a drill". */
    public static void breakLock(TokenHolder holder) {
        ApiRequest request = new ApiRequest("POST", "break/" + holder.name());
        request.with("token", holder.token()).with("reason", "a drill");
        http("POST", request.to(URI.create(endpoints().get(0)), 0).build().uri().toString(), Map.of());
    }

    /** Waits until a condition holds. */
    public static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() - deadline > 0) {
                throw new AssertionError("timed out waiting until " + what);
            }
            Thread.sleep(20);
        }
    }
}
