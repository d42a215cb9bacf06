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

    /** By sequencer, least recently used first. */
    private static final Map<String, Receipts> HOLDERS = new LinkedHashMap<>(16, 0.75f, true);

    /** The number of the last committed pass of each receipt prefix, or 0. */
    private final Map<String, Long> prefixes = new HashMap<>();

    private boolean hasPassed;

    private Receipts() {}

    /** Returns a holder's receipts in the format that the database expects. */
    static synchronized String of(TokenHolder holder) {
        return HOLDERS.getOrDefault(holder.sequencer(), new Receipts()).prefixes.entrySet().stream()
                .map(prefix ->
                        prefix.getValue() == 0 ? prefix.getKey() : "committed-" + prefix.getKey() + prefix.getValue())
                .collect(joining(" "));
    }

    /** Reports whether the holder has done more at any fence than to announce itself. */
    static synchronized boolean hasPassed(TokenHolder holder) {
        return HOLDERS.getOrDefault(holder.sequencer(), new Receipts()).hasPassed;
    }

    /** Keeps the receipt of a pass whose transaction may yet be rolled back. */
    static synchronized void keepPass(TokenHolder holder, String receipt) {
        keep(holder, receipt, false).hasPassed = true;
    }

    /** Keeps the receipt of a pass or an announcement that has been committed. */
    static synchronized void keepCommitted(TokenHolder holder, String receipt) {
        keep(holder, receipt, true);
    }

    private static Receipts keep(TokenHolder holder, String receipt, boolean committed) {
        int end = receipt.lastIndexOf(':') + 1;
        long number = committed ? Long.parseLong(receipt.substring(end)) : 0;
        Receipts kept = HOLDERS.computeIfAbsent(holder.sequencer(), sequencer -> new Receipts());
        kept.prefixes.merge(receipt.substring(0, end), number, Math::max);

        if (HOLDERS.size() > MAX_HOLDERS) {
            HOLDERS.remove(HOLDERS.keySet().iterator().next());
        }
        return kept;
    }
}
