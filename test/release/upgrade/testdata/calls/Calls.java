// The calls that old_members_test.go describes. Arguments: ENDPOINT LOCK.

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.Fencelock;
import io.github.fencelock.FencelockException;

void main(String[] args) throws Exception {
    String name = args[1];
    Duration wait = Duration.ofSeconds(30);
    try (Fencelock locks = Fencelock.fromEnvironment().endpoints(args[0]).build()) {
        report("put", () -> locks.withLock(name, wait, lock -> {
            lock.records().put("key", "first".getBytes(UTF_8));
            return lock.records().get("key");
        }));
        report("update", () -> locks.update(name, wait, tx -> {
            Optional<byte[]> old = tx.get("key");
            tx.put("key", "second".getBytes(UTF_8));
            return old;
        }));
        report("peek", () -> locks.peek(name, "key"));
    }
}

void report(String what, Callable<Optional<byte[]>> call) throws Exception {
    try {
        IO.println(what + ": " + new String(call.call().orElseThrow(), UTF_8));
    } catch (FencelockException e) {
        IO.println(what + ": failed: " + e.getMessage());
    }
}
