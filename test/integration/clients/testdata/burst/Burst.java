import io.github.fencelock.Fencelock;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Java's worker for burst_test.go. */
public class Burst {
    public static void main(String[] args) throws Exception {
        Fencelock locks = Fencelock.fromEnvironment().endpoints(args[0].split(",")).build();
        var threads = Executors.newCachedThreadPool();
        var input = new Scanner(System.in);
        try {
            while (input.hasNext()) {
                int callers = input.nextInt();
                String prefix = input.next();
                var calls = new ArrayList<Future<?>>();
                for (int i = 0; i < callers; i++) {
                    String name = prefix + i;
                    calls.add(threads.submit(() -> locks.withLock(name, Duration.ofSeconds(20), lock -> name)));
                }

                for (Future<?> call : calls) {
                    call.get();
                }
                System.out.println("ok");
            }
        } finally {
            threads.shutdownNow();
        }
    }
}
