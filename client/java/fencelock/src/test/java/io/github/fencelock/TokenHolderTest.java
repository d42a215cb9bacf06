package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.math.BigInteger;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.Test;

class TokenHolderTest {
    @Test
    void everyCharacterHasTheOneSpellingThatFencesAccept() {
        Map<String, String> spellings =
                new HashMap<>(Map.of(" ", "%20", "%", "%25", "é", "%C3%A9", "🔒", "%F0%9F%94%92"));
        for (char c = '!'; c <= '~'; c++) {
            spellings.putIfAbsent(String.valueOf(c), String.valueOf(c));
        }
        spellings.remove("#"); // no name has it

        spellings.forEach((character, spelling) -> {
            String name = "a" + character + "a";
            String text = "a" + spelling + "a#" + Long.MAX_VALUE;
            assertThat(TokenHolder.of(name, Long.MAX_VALUE).sequencer()).isEqualTo(text);
            assertThat(TokenHolder.parse(text, name).token()).isEqualTo(Long.MAX_VALUE);

            for (String other : List.of("a", name + "a", name + " ", name.replace('a', 'A'))) {
                assertThatThrownBy(() -> TokenHolder.parse(text, other)).isInstanceOf(UsageException.class);
            }
        });
    }

    @Test
    void tokensKeepEveryDigitAndOtherNumbersAreRefused() {
        long seed = 1;
        Random random = new Random(seed);

        for (int i = 0; i < 500; i++) {
            List<BigInteger> edges =
                    List.of(BigInteger.TWO.pow(53), BigInteger.TWO.pow(63), BigInteger.TEN.pow(random.nextInt(20)));
            BigInteger near = edges.get(random.nextInt(3)).add(BigInteger.valueOf(random.nextInt(5) - 2));
            BigInteger token = random.nextBoolean() ? near : new BigInteger(64, random);
            String text = "a#" + token;

            List<String> wrong = new ArrayList<>(List.of("a#0" + token, "a#+" + token, text + ".0", text + "٣"));
            if (token.signum() > 0 && token.bitLength() < Long.SIZE) {
                assertThat(TokenHolder.parse(text, "a").token())
                        .as("seed %d", seed)
                        .isEqualTo(token.longValueExact());
            } else {
                wrong.add(text);
            }

            for (String each : wrong) {
                assertThatThrownBy(() -> TokenHolder.parse(each, "a"), "%s, seed %d", each, seed)
                        .isInstanceOf(UsageException.class);
            }
        }
    }
}
