package io.github.fencelock;

import java.util.List;
import java.util.Map;

/** The locks of one call of {@code withLocks}, in the order of the names that it was given. The list cannot be modified. */
public interface LockSet extends List<RenewedLock> {
    /**
     * Changes the records of several locks in one transaction: all changes are applied, or none. The keys of the map are
     * the names of the locks. Every lock of the set must still be held, even one that has no changes.
     *
     * <pre>{@code
     * held.commit(Map.of(from, new Changes().put("balance", less), to, new Changes().put("balance", more)));
     * }</pre>
     *
     * <p>It fails like a write of {@link Records}. If its outcome is unknown, the next call on the records of any of the
     * locks settles it first.
     *
     * @throws IllegalArgumentException if a name is not in the set, or there are more than 25 locks in the set, more than
     *     100 changes, or more than 1 MiB of values; nothing is sent
     * @throws StaleException if one of the locks has ended, which the message names; nothing was written
     * @throws UncertainException if the changes may have been applied
     * @throws UsageException if the locks do not all come directly from one client, as with a mock of {@link Fencelock}
     */
    void commit(Map<String, Changes> changes) throws InterruptedException;
}
