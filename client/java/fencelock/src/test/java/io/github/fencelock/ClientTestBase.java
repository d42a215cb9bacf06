package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import com.grack.nanojson.JsonArray;
import com.grack.nanojson.JsonObject;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** Gives each test a client and a lock name of its own. */
@Execution(ExecutionMode.CONCURRENT)
abstract class ClientTestBase {
    static final Duration WAIT = Rig.TIMEOUT;
    static final String WRONG_PASSWORD = "{\"type\": \"#login\", \"detail\": \"wrong user name or password\"}";

    final Fencelock client = Rig.client().build();
    final String name = Rig.lockName();

    @AfterEach
    void closeClient() {
        client.close();
    }

    /** Returns what a member knows about a lock. */
    static JsonObject inspect(String name) {
        return (JsonObject) Rig.http("GET", Rig.endpoints().get(0) + "/v1/locks/" + name, Map.of());
    }

    /** Returns how many claims hold the lock, and how many wait for it. */
    static List<Integer> claims(String name) {
        JsonObject lock = inspect(name);
        return List.of(lock.getArray("holders").size(), lock.getArray("waiters").size());
    }

    /** Waits for the given claims. The timeout is below the TTL, so that a claim's expiry cannot satisfy the wait. */
    static void awaitClaims(String name, int holders, int waiters) throws Exception {
        Moment start = Moment.now();
        Rig.await("the lock has the expected claims", () -> {
            List<Integer> found = claims(name);
            if (start.age() > 40_000) {
                throw new AssertionError(
                        "got the holders and waiters " + found + ", want " + List.of(holders, waiters));
            }
            return found.equals(List.of(holders, waiters));
        });
    }

    /** A thread of its own, and its result. */
    record Task<T>(Thread thread, FutureTask<T> result) {}

    static <T> Task<T> startTask(Callable<T> work) {
        FutureTask<T> result = new FutureTask<>(work);
        Thread thread = new Thread(result);
        thread.start();
        return new Task<>(thread, result);
    }

    /** Runs work on a new thread, which a ReentrantLock blocks if this thread has failed to unlock it. */
    static <T> T onAnotherThread(Callable<T> work) throws Exception {
        FutureTask<T> result = startTask(work).result();
        assertThat(result).as("the call on another thread").succeedsWithin(WAIT);
        return result.get();
    }

    static Proxy startProxy() {
        JsonObject proxy = Rig.control("/proxies", Map.of());
        return new Proxy(proxy.getString("url"), proxy.getString("control"));
    }

    /** One of the rig's proxies in front of the first member. */
    record Proxy(String url, String control) {
        Fencelock.Builder client() {
            return Rig.client().endpoints(url);
        }

        void inject(String fault, String method, String path) {
            Rig.http("POST", control + "/rules", Map.of("fault", fault, "method", method, "path", path));
        }

        /** Answers in the member's place, count times, or always if that is 0. */
        void answer(int status, String body, int count) {
            Rig.http(
                    "POST",
                    control + "/rules",
                    Map.of("fault", "refuse", "status", status, "body", body, "count", count));
        }

        /** Answers all requests with this method in the member's place. */
        void answer(String method, int status, String body) {
            Rig.http(
                    "POST",
                    control + "/rules",
                    Map.of("fault", "refuse", "method", method, "status", status, "body", body));
        }

        /** Returns how many requests have had this method, and a path with this prefix. */
        int count(String method, String path) {
            return ((JsonArray) Rig.http("GET", control + "/requests?method=" + method + "&path=" + path, Map.of()))
                    .size();
        }

        void heal() {
            Rig.http("DELETE", control + "/rules", Map.of());
        }

        List<JsonObject> requests() {
            JsonArray seen = (JsonArray) Rig.http("GET", control + "/requests", Map.of());
            return seen.stream().map(JsonObject.class::cast).toList();
        }
    }
}
