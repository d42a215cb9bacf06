import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.fencelock.Fencelock;

void main() throws Exception {
    try (Fencelock locks = Fencelock.fromEnvironment().build()) {
        long balance = locks.update("wallets/42", Duration.ofSeconds(30), tx -> {
            long sum = tx.get("balance").map(this::parse).orElse(0L) + 10;
            tx.put("balance", Long.toString(sum).getBytes(UTF_8));
            return sum;
        });
        IO.println("the balance is " + balance);
    }
}

long parse(byte[] value) {
    return Long.parseLong(new String(value, UTF_8));
}
