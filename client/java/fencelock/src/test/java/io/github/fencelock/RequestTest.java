package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;

import java.time.Duration;
import java.util.List;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class RequestTest {
    private static Request request(String id, String input) {
        return new Request(id, "accounts/1", input.getBytes(UTF_8), Duration.ofHours(1));
    }

    @ParameterizedTest
    @ValueSource(strings = {"null", "pay/null", "pay:null:1", "Optional.empty", "Optional[7]", "pay-[B@1b6d3586"})
    void anIdFromAMissingValueOrAnObjectIsRefused(String id) {
        assertThatIllegalArgumentException().isThrownBy(() -> request(id, "10")).withMessageContaining("request's ID");
    }

    @ParameterizedTest
    @ValueSource(strings = {"christopher.null", "dev-null", "is_null", "nullable", "undefined", "ann@cafe12"})
    void aRealIdIsAccepted(String id) {
        assertThat(request(id, "10").id()).isEqualTo(id);
    }

    @Test
    void anInputThatIsOnlyAnObjectsTextIsRefused() {
        Runnable lambda = () -> {};
        for (Object input : List.of(this, new Object(), new byte[1], new int[1][1], new String[1], lambda)) {
            assertThatIllegalArgumentException()
                    .as("%s", input)
                    .isThrownBy(() -> request("id", input.toString()))
                    .withMessageContaining("default text");
        }
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "",
                "null",
                "ann@cafe12",
                "jane.Doe@abc.de",
                "Api@1a2b3c4",
                "Optional[7]",
                "{\"error\": \"com.shop.Order@1b6d3586\"}"
            })
    void aRealInputIsAccepted(String input) {
        assertThat(request("id", input).input()).asString(UTF_8).isEqualTo(input);
    }

    @Test
    void recordsWithBytesAreValues() {
        List<Function<byte[], Object>> kinds = List.of(
                bytes -> new Request("id", "a", bytes, Duration.ofHours(1)),
                bytes -> new Outcome(bytes, true),
                bytes -> new LockRecord("a", "key", bytes));

        for (Function<byte[], Object> kind : kinds) {
            Object same = kind.apply(new byte[] {1, 2});
            assertThat(kind.apply(new byte[] {1, 2}))
                    .isEqualTo(same)
                    .hasSameHashCodeAs(same)
                    .isNotEqualTo(kind.apply(new byte[] {1, 3}))
                    .asString()
                    .contains("=[1, 2]");
        }
    }
}
