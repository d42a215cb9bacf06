package io.github.fencelock;

/**
 * A record of the fenced key-value store, as {@link Tx#list} and {@link Fencelock#peekAll} return it.
 *
 * @param lock the name of the lock that it belongs to
 * @param key its key under that lock
 * @param value its value, which belongs to the caller
 */
public record LockRecord(String lock, String key, byte[] value) {}
