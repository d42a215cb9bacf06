import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.Fencelock;
import java.time.Duration;

public class Deposit {
    public static void main(String[] args) throws Exception {
        try (Fencelock locks = Fencelock.fromEnvironment().build()) {
            long balance = locks.update("wallets/42", Duration.ofSeconds(30), tx -> {
                long sum = tx.get("balance").map(Deposit::parse).orElse(0L) + 10;
                tx.put("balance", Long.toString(sum).getBytes(UTF_8));
                return sum;
            });
            System.out.println("the balance is " + balance);
        }
    }

    static long parse(byte[] value) {
        return Long.parseLong(new String(value, UTF_8));
    }
}
