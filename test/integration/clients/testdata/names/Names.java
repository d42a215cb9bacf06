import io.github.fencelock.CheckedConsumer;
import io.github.fencelock.Fencelock;
import io.github.fencelock.Request;
import io.github.fencelock.TimedHold;
import io.github.fencelock.TokenHolder;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.UUID;

/** Java's worker for names_test.go. */
public class Names {
    private static final Duration WAIT = Duration.ofMinutes(5);

    private interface Call extends CheckedConsumer<List<String>, Exception> {}

    public static void main(String[] args) {
        Fencelock client = Fencelock.builder()
                .endpoints(args[0].split(","))
                .ttl(Duration.ofSeconds(Long.parseLong(args[1])))
                .build();

        List<Call> one = List.of(
                names -> client.runWithLock(names.get(0), WAIT, lock -> {}),
                names -> client.unfenced().lock(names.get(0), WAIT).close(),
                names -> client.unfenced().tryHold(names.get(0), WAIT).ifPresent(TimedHold::release),
                names -> TokenHolder.parse(TokenHolder.of(names.get(0), 1).sequencer(), names.get(0)));
        List<Call> all = List.of(names -> client.runWithLocks(names, WAIT, locks -> {}));
        List<Call> request = List.of(words -> {
            String lock = "requests/" + UUID.randomUUID();
            byte[] input = words.get(1).getBytes(StandardCharsets.UTF_8);
            client.updateOnce(List.of(lock), new Request(words.get(0), lock, input, WAIT), WAIT, txs -> new byte[0]);
        });
        Map<String, List<Call>> calls = Map.of("one", one, "all", all, "request", request);

        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            List<String> words = List.of(input.nextLine().split(" "));
            List<String> names = words.stream().skip(1).map(Names::decode).toList();

            var answer = new StringBuilder("ok");
            for (Call call : calls.get(words.get(0))) {
                answer.append(" ").append(outcome(call, names));
            }
            System.out.println(answer);
        }
    }

    private static String decode(String word) {
        byte[] bytes = HexFormat.of().parseHex(word.substring(1));
        return ByteBuffer.wrap(bytes).asCharBuffer().toString();
    }

    private static String outcome(Call call, List<String> names) {
        try {
            call.accept(names);
            return "valid";
        } catch (IllegalArgumentException e) {
            return "invalid";
        } catch (Exception e) {
            return e.toString();
        }
    }
}
