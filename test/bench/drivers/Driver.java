import io.github.fencelock.Fencelock;
import io.github.fencelock.FencelockException;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.LongAdder;

/** Locks and unlocks in threads. See the type driver in languages.go. */
public final class Driver {
    private static final LongAdder pairs = new LongAdder();
    private static final LongAdder failures = new LongAdder();

    public static void main(String[] args) throws IOException {
        Duration ttl = Duration.ofSeconds(Long.parseLong(args[0]));
        int callers = Integer.parseInt(args[1]);
        try (Fencelock client = Fencelock.fromEnvironment().ttl(ttl).build()) {
            ExecutorService threads = Executors.newFixedThreadPool(callers);
            for (int i = 0; i < callers; i++) {
                String name = args[2] + i;
                threads.submit(() -> call(client, name));
            }
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            while (input.readLine() != null) {
                System.out.println(pairs + " " + failures);
            }
            threads.shutdownNow();
        }
    }

    private static Void call(Fencelock client, String name) throws InterruptedException {
        while (!Thread.interrupted()) {
            try {
                client.withLock(name, Duration.ofMinutes(1), lock -> null);
                pairs.increment();
            } catch (FencelockException e) {
                failures.increment();
                Thread.sleep(100);
            }
        }
        return null;
    }
}
