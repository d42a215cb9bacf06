import io.github.fencelock.Fencelock;
import io.github.fencelock.RenewedLock;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;

/** Java's fleet. storm_release_test.go describes its commands. */
public class Fleet {
    public static void main(String[] args) {
        var held = new ArrayList<RenewedLock>();
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            String[] words = input.nextLine().split(" ");
            for (int i = 1; i < words.length; i++) {
                held.add(hold(args[0].split(","), words[i]));
            }
            System.out.println("ok " + held.stream().filter(lock -> !lock.isHeld()).count());
        }
    }

    static RenewedLock hold(String[] endpoints, String name) {
        Fencelock locks = Fencelock.fromEnvironment().endpoints(endpoints).build();
        var taken = new CompletableFuture<RenewedLock>();
        Thread.startVirtualThread(() -> {
            try {
                locks.runWithLock(name, Duration.ofMinutes(1), lock -> {
                    taken.complete(lock);
                    Thread.sleep(Duration.ofDays(1));
                });
            } catch (Exception e) {
                taken.completeExceptionally(e);
            }
        });
        return taken.join();
    }
}
