package io.github.fencelock;

import java.util.AbstractList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** The set that {@code withLocks} passes to its work. Its locks may be stand-ins, which cannot commit. */
final class HeldLocks extends AbstractList<RenewedLock> implements LockSet {
    private final List<RenewedLock> locks;

    HeldLocks(List<RenewedLock> locks) {
        this.locks = locks;
    }

    @Override
    public RenewedLock get(int index) {
        return locks.get(index);
    }

    @Override
    public int size() {
        return locks.size();
    }

    @Override
    public void commit(Map<String, Changes> changes) throws InterruptedException {
        RecordStore store = sharedStore();

        Map<String, Changes> left = new LinkedHashMap<>(changes);
        Map<SessionLock, Changes> byLock = new LinkedHashMap<>();
        for (RenewedLock lock : locks) {
            Changes own = left.containsKey(lock.name()) ? left.remove(lock.name()) : new Changes();
            byLock.put(
                    (SessionLock) lock, Objects.requireNonNull(own, "changes").copy());
        }
        if (!left.isEmpty()) {
            throw new IllegalArgumentException(
                    "the set has no lock named " + left.keySet() + ": pass each name to withLocks too");
        }

        store.commit(byLock);
    }

    /** Returns the store of all the locks. If one had another store, its reads could overtake a pending commit. */
    private RecordStore sharedStore() {
        if (locks.get(0) instanceof SessionLock first
                && locks.stream().allMatch(lock -> lock instanceof SessionLock real && real.store == first.store)) {
            return first.store;
        }
        throw new UsageException("these locks cannot commit together, because they do not come directly from one "
                + "client: let your mock or wrapper of Fencelock override withLocks, or call it on the client itself");
    }
}
