import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.Fencelock;
import io.github.fencelock.IDReusedException;
import io.github.fencelock.LockedException;
import io.github.fencelock.Outcome;
import io.github.fencelock.Request;
import io.github.fencelock.StaleException;
import io.github.fencelock.Tx;
import io.github.fencelock.Txs;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;

/** Java's payer. ledger_payer_test.go describes its commands. */
public final class Payer {
    private static final Duration TIMEOUT = Duration.ofSeconds(30);
    private static final Scanner INPUT = new Scanner(System.in);

    private final boolean once;
    private final String id;
    private final String source;
    private final String target;
    private final long amount;
    private final String call;
    private int runs;

    private Payer(String[] words) {
        once = words[0].equals("once");
        id = words[1];
        source = words[2];
        target = words[3];
        amount = Long.parseLong(words[4]);
        call = words[5];
    }

    public static void main(String[] args) throws Exception {
        Fencelock locks = Fencelock.fromEnvironment()
                .endpoints(args[0].split(","))
                .ttl(Duration.ofSeconds(Long.parseLong(args[1])))
                .build();

        while (INPUT.hasNextLine()) {
            String line = INPUT.nextLine();
            if (!line.equals("continue")) {
                System.out.println(new Payer(line.split(" ")).pay(locks));
            }
        }
    }

    private String pay(Fencelock locks) throws Exception {
        List<String> names = List.of(source, target);
        try {
            if (!once) {
                String result = locks.updateAll(names, TIMEOUT, this::transfer);
                return "ok " + result + " " + runs;
            }
            var request = new Request(id, source, bytes(target + " " + amount), Duration.ofHours(1));
            Outcome outcome = locks.updateOnce(names, request, TIMEOUT, txs -> bytes(transfer(txs)));
            return (outcome.repeat() ? "repeat " : "ok ") + new String(outcome.result(), UTF_8) + " " + runs;
        } catch (IDReusedException e) {
            return "reused";
        } catch (UncertainException e) {
            return "uncertain";
        } catch (StaleException e) {
            return "lost";
        } catch (LockedException | UnavailableException e) {
            return "unavailable";
        }
    }

    private String transfer(Txs txs) throws InterruptedException {
        long debited = balance(txs.of(source)) - amount;
        long credited = balance(txs.of(target)) + amount;
        if (++runs == 1) {
            System.out.println("read");
            INPUT.nextLine();
        }
        if (debited < 0) {
            return "declined-" + call;
        }

        String result = "paid-" + call;
        txs.of(source).put("balance", bytes(debited));
        txs.of(source).put("paid/" + id, bytes(result));
        txs.of(target).put("balance", bytes(credited));
        return result;
    }

    private static long balance(Tx account) throws InterruptedException {
        return Long.parseLong(new String(account.get("balance").orElseThrow(), UTF_8));
    }

    private static byte[] bytes(Object value) {
        return value.toString().getBytes(UTF_8);
    }
}
