package io.github.fencelock;

/** Has a {@link Tx} for each lock of an update. They all read the same snapshot, and their changes are applied together. */
public interface Txs {
    /**
     * Returns the {@code Tx} of one of the update's locks.
     *
     * @throws IllegalArgumentException if the update has no such lock; nothing is committed then
     */
    Tx of(String name);
}
