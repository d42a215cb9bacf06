package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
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
}
