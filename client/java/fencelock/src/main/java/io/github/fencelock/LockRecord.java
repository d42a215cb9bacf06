package io.github.fencelock;

import java.util.Arrays;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * A record of the fenced key-value store, as {@link Tx#list} and {@link Fencelock#peekAll} return it.
 *
 * @param lock the name of the lock that it belongs to
 * @param key its key under that lock
 * @param value its value, which belongs to the caller
 */
public record LockRecord(String lock, String key, byte[] value) {
    @Override
    public boolean equals(@Nullable Object other) {
        return other instanceof LockRecord that
                && Objects.equals(lock, that.lock)
                && Objects.equals(key, that.key)
                && Arrays.equals(value, that.value);
    }

    @Override
    public int hashCode() {
        return Objects.hash(lock, key, Arrays.hashCode(value));
    }

    @Override
    public String toString() {
        return "LockRecord[lock=%s, key=%s, value=%s]".formatted(lock, key, Arrays.toString(value));
    }
}
