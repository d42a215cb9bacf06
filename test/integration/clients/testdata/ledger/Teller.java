import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.Changes;
import io.github.fencelock.Fencelock;
import io.github.fencelock.LockSet;
import io.github.fencelock.LockedException;
import io.github.fencelock.LostAtEndException;
import io.github.fencelock.Records;
import io.github.fencelock.StaleException;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;

/** Java's teller. ledger_teller_test.go describes its commands. */
public record Teller(Fencelock locks, Scanner input) {
    public static void main(String[] args) throws Exception {
        Fencelock locks = Fencelock.fromEnvironment()
                .endpoints(args[0].split(","))
                .ttl(Duration.ofSeconds(Long.parseLong(args[1])))
                .build();

        var teller = new Teller(locks, new Scanner(System.in));
        while (teller.input.hasNextLine()) {
            String[] command = teller.input.nextLine().split(" ");
            System.out.println(teller.hold(List.of(command[1], command[2])));
        }
    }

    String hold(List<String> names) throws Exception {
        try {
            locks.runWithLocks(names, Duration.ofSeconds(30), held -> {
                String[] command = answer("ok");
                while (!command[0].equals("unlock")) {
                    command = answer(transfer(held, command[0], command[1], command[2], Long.parseLong(command[3])));
                }
            });
            return "ok";
        } catch (LostAtEndException | StaleException e) {
            return "lost";
        } catch (UncertainException e) {
            return "uncertain";
        } catch (LockedException | UnavailableException e) {
            return "unavailable";
        }
    }

    String transfer(LockSet held, String method, String source, String target, long amount)
            throws InterruptedException {
        byte[] debited = bytes(read(records(held, source)) - amount);
        byte[] credited = bytes(read(records(held, target)) + amount);

        try {
            if (method.equals("commit")) {
                Changes debit = new Changes().put("balance", debited).put("sent/" + amount, bytes(target));
                held.commit(Map.of(source, debit, target, new Changes().put("balance", credited)));
            } else {
                records(held, source).put("balance", debited);
                records(held, target).put("balance", credited);
            }
            return "ok";
        } catch (UncertainException e) {
            return "undecided";
        }
    }

    long read(Records account) throws InterruptedException {
        long balance = Long.parseLong(new String(account.get("balance").orElseThrow(), UTF_8));
        answer("read " + balance);
        return balance;
    }

    /** Answers the last line, and returns the words of the next. */
    String[] answer(String text) {
        System.out.println(text);
        return input.nextLine().split(" ");
    }

    static Records records(LockSet held, String name) {
        return held.stream()
                .filter(lock -> lock.name().equals(name))
                .findFirst()
                .orElseThrow()
                .records();
    }

    static byte[] bytes(Object value) {
        return value.toString().getBytes(UTF_8);
    }
}
