package io.github.fencelock;

import java.util.List;
import java.util.Optional;

/**
 * Reads and changes the records of one lock within an {@linkplain Fencelock#update update}. Its reads see one consistent
 * snapshot, plus its own changes. The changes are applied after the update's function has returned.
 *
 * <p>A key has 1 to 1,024 bytes of UTF-8. If any method throws, nothing is committed, even if the function catches the
 * exception. A read also throws when the update has to start over, so just let its exceptions pass. Only the interrupt of
 * a read on another thread, as in a cancelled subtask, leaves the update intact. If that thread has called {@code put} or
 * {@code delete} in this run, though, the update fails with {@link FencelockException}.
 *
 * <p>It is safe for concurrent use until the function returns, and throws {@link UsageException} from then on.
 */
public interface Tx {
    /** Returns the value of a record, or nothing if there is no such record. */
    Optional<byte[]> get(String key) throws InterruptedException;

    /** Returns the records whose keys begin with prefix, in the order of the keys' UTF-8 bytes. */
    List<LockRecord> list(String prefix) throws InterruptedException;

    /** Creates or replaces a record. The value is copied. */
    void put(String key, byte[] value);

    /** Deletes a record, if it exists. */
    void delete(String key);
}
