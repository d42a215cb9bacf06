package io.github.fencelock.internal;

import static java.util.stream.Collectors.joining;

import io.github.fencelock.TokenHolder;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;

/**
 * The receipts that the databases have returned for this process's passes.
 *
 * <p>A rollback undoes a pass, so an older holder can get in between two transactions of a newer holder. The newer holder
 * presents its receipts with each later pass, which lets the database detect this and refuse the pass. The database also
 * refuses a receipt that is marked as committed if it has lost that commit.
 *
 * <p>Receipts belong to the process, because a program may create a new fence, or a new {@code TokenHolder} with the same
 * token, for each transaction.
 */
final class Receipts {
    private static final int MAX_HOLDERS = 100_000;

    /** For each sequencer, least recently used first: the number of the last committed pass of each receipt prefix, or 0. */
    private static final Map<String, Map<String, Long>> PREFIXES = new LinkedHashMap<>(16, 0.75f, true);

    private Receipts() {}

    /** Returns a holder's receipts in the format that the database expects. */
    static synchronized String of(TokenHolder holder) {
        return PREFIXES.getOrDefault(holder.sequencer(), Map.of()).entrySet().stream()
                .map(prefix ->
                        prefix.getValue() == 0 ? prefix.getKey() : "committed-" + prefix.getKey() + prefix.getValue())
                .collect(joining(" "));
    }

    static synchronized void keep(TokenHolder holder, String receipt, boolean committed) {
        int end = receipt.lastIndexOf(':') + 1;
        long number = committed ? Long.parseLong(receipt.substring(end)) : 0;
        PREFIXES.computeIfAbsent(holder.sequencer(), sequencer -> new HashMap<>())
                .merge(receipt.substring(0, end), number, Math::max);

        if (PREFIXES.size() > MAX_HOLDERS) {
            PREFIXES.remove(PREFIXES.keySet().iterator().next());
        }
    }
}
