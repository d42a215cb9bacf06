package io.github.fencelock.internal;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.TokenHolder;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

@Isolated("it evicts the receipts of the whole JVM")
class ReceiptsTest {
    /** A holder whose name needs neither a check nor escapes, so that a test can afford many. */
    private record Holder(String name, long token) implements TokenHolder {
        @Override
        public String sequencer() {
            return name + "#" + token;
        }
    }

    @Test
    void aHolderKeepsTheLastCommitOfEachPrefix() {
        TokenHolder holder = new Holder("prefixes", 1);

        Receipts.keepCommitted(holder, "a:1");
        Receipts.keepCommitted(holder, "a:2");
        Receipts.keepPass(holder, "a:3");
        Receipts.keepPass(holder, "b:1");

        assertThat(Receipts.of(holder).split(" ")).containsExactlyInAnyOrder("committed-a:2", "b:");
        assertThat(Receipts.of(new Holder("prefixes", 2)))
                .as("the next holder's receipts")
                .isEmpty();
    }

    @Test
    void onlyTheHoldersThatWereIdleLongestAreForgotten() {
        TokenHolder active = new Holder("active", 1);
        Receipts.keepCommitted(active, "a:1");

        for (int token = 1; token <= 100_001; token++) {
            Receipts.keepCommitted(new Holder("idle", token), "a:1");
            if (token == 50_000) {
                Receipts.of(active);
            }
        }

        assertThat(Receipts.of(active)).isEqualTo("committed-a:1");
        assertThat(Receipts.of(new Holder("idle", 2))).isEmpty();
        assertThat(Receipts.of(new Holder("idle", 3))).isEqualTo("committed-a:1");
    }
}
