package io.github.fencelock;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * The puts and deletes that one commit applies to the records of one lock. It is not safe for concurrent use.
 *
 * <pre>{@code
 * lock.records().commit(new Changes().put("balance", balance).delete("reservation"));
 * }</pre>
 *
 * @see Records#commit
 * @see LockSet#commit
 */
public final class Changes {
    final Map<String, byte @Nullable []> values = new LinkedHashMap<>(); // null deletes the record

    /** Creates an empty list of changes. */
    public Changes() {}

    /**
     * Adds a change that creates or replaces a record, and returns this object. The value is copied.
     *
     * @throws IllegalArgumentException if the key is invalid, or has a change already
     */
    public Changes put(String key, byte[] value) {
        return add(key, Objects.requireNonNull(value, "value").clone());
    }

    /**
     * Adds a change that deletes a record if it exists, and returns this object.
     *
     * @throws IllegalArgumentException if the key is invalid, or has a change already
     */
    public Changes delete(String key) {
        return add(key, null);
    }

    private Changes add(String key, byte @Nullable [] value) {
        RecordStore.checkKey(key);
        if (values.containsKey(key)) {
            throw new IllegalArgumentException("the key \"" + key + "\" is changed twice: pass only its last change");
        }

        values.put(key, value);
        return this;
    }

    Changes copy() {
        Changes copy = new Changes();
        copy.values.putAll(values);
        return copy;
    }
}
