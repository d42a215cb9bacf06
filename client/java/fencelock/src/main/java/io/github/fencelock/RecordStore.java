package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;

/**
 * Reads and writes the records of one lock, or of all the locks of one call of {@code withLocks}.
 *
 * <p>Each response about a lock's records carries the revision of its fence. A write names that revision for each of its
 * locks. A member applies it only if none of them has moved, and then moves them all. So a write is applied at most once,
 * and a late duplicate cannot overwrite a later write under any of its locks. A put or a delete is the smallest such
 * write. It too is sent as a commit, because a proxy may repeat a PUT on its own, and then reports the refusal of the
 * second as if nothing had been written.
 *
 * <p>A write is <em>pending</em> for as long as an attempt may still be applied. A read does not stop that attempt, and
 * reading one lock before it and another after it would show half a commit. So every call first repeats the pending
 * write, until one of these answers decides it:
 *
 * <ul>
 *   <li>It has been applied.
 *   <li>A revision has moved, perhaps because an earlier attempt was applied.
 *   <li>One of its locks has ended, perhaps after an earlier attempt was applied. The other locks remain usable.
 * </ul>
 */
final class RecordStore {
    static final long TIMEOUT_MILLIS = 30_000;
    private static final String ANY_KEY = "-"; // is read only to learn a revision, and need not exist

    // The members' limits. A member may hang up on a request that is too large, which would look like a lost answer.
    private static final int MAX_KEY_BYTES = 1024;
    private static final int MAX_VALUE_BYTES = 1 << 20; // of all values in one write
    private static final int MAX_CHANGES = 100;
    static final int MAX_LOCKS = 25;

    private final ReentrantLock turn = new ReentrantLock(); // each write needs the revisions from earlier responses
    private final Map<SessionLock, String> revisions = new HashMap<>(); // of the fences, as far as they are known
    private @Nullable Write pending;

    /** A request that changes records, and the locks whose revisions it names. */
    private record Write(ApiRequest request, List<SessionLock> locks) {}

    Optional<byte[]> get(SessionLock lock, String key) throws InterruptedException {
        checkKey(key);

        turn.lockInterruptibly();
        try {
            decidePending(List.of(lock));
            return read(lock, key);
        } finally {
            turn.unlock();
        }
    }

    private ApiRequest commitRequest(Map<SessionLock, Changes> changes) {
        List<Object> locks = new ArrayList<>();
        changes.forEach((lock, own) -> locks.add(
                Map.of("sequencer", lock.sequencer(), "fence_revision", revisions.get(lock), "changes", encode(own))));

        return new ApiRequest("POST", "commit").withJson(Map.of("locks", locks));
    }

    static List<Object> encode(Changes changes) {
        List<Object> encoded = new ArrayList<>();
        changes.values.forEach((key, value) -> {
            if (value == null) {
                encoded.add(Map.of("key", key, "delete", true));
            } else {
                encoded.add(Map.of("key", key, "value", Base64.getEncoder().encodeToString(value)));
            }
        });
        return encoded;
    }

    /** Applies the changes of all these locks in one transaction. The caller must not modify them afterwards. */
    void commit(Map<SessionLock, Changes> changes) throws InterruptedException {
        checkLimits(changes.values());
        List<SessionLock> locks = List.copyOf(changes.keySet());

        turn.lockInterruptibly();
        try {
            decidePending(locks);
            for (SessionLock lock : locks) {
                if (!revisions.containsKey(lock)) {
                    read(lock, ANY_KEY);
                }
            }

            Write write = new Write(commitRequest(changes), locks);
            Response response = decide(write, locks);
            if (response.is("moved")) {
                readBack(write, changes);
            } else if (response.isLoss()) {
                throw failure(write, refusedLock(write.locks, response).exception(response.detail()));
            }
            locks.forEach(SessionLock::progress);
        } finally {
            turn.unlock();
        }
    }

    /** Begins a call on some locks: it checks that they are held, and decides the pending write and updates. */
    private void decidePending(List<SessionLock> callers) throws InterruptedException {
        callers.forEach(SessionLock::check);
        SessionLock.awaitUpdates(callers, TIMEOUT_MILLIS);
        if (pending != null) {
            decide(pending, callers);
        }
    }

    /**
     * Sends a write, and returns the answer that decides it. It tries for as long as the locks of the current call are
     * held, even if one of the write's own locks has ended: only a member can tell that it is too late for the write.
     */
    private Response decide(Write write, List<SessionLock> callers) throws InterruptedException {
        pending = write;
        write.locks.forEach(revisions::remove);

        try {
            Response response = SessionLock.sendWhileHeld(callers, write.request, TIMEOUT_MILLIS);
            if (response.isLoss()) {
                refusedLock(write.locks, response).recordRefusal(write.request, response);
            } else if (!response.is("moved")) {
                accept(response, write.locks);
            }
            pending = null;
            return response;
        } catch (FencelockException e) {
            if (write.request.unanswered.get() == 0) {
                pending = null;
            }
            throw failure(write, e);
        }
    }

    /** Returns the lock that a member has reported as lost. It has to name it only if there are several. */
    static SessionLock refusedLock(List<SessionLock> locks, Response response) {
        String guard = response.json().getString("guard");
        return locks.stream()
                .filter(lock -> locks.size() == 1 || lock.name().equals(guard))
                .findFirst()
                .orElseThrow(response::error);
    }

    /** Finds out whether it was a duplicate of this write that moved the revisions. */
    private void readBack(Write write, Map<SessionLock, Changes> changes) throws InterruptedException {
        try {
            for (SessionLock lock : write.locks) {
                for (var change : changes.get(lock).values.entrySet()) {
                    if (!Arrays.equals(read(lock, change.getKey()).orElse(null), change.getValue())) {
                        throw new FencelockException("someone else has written with the same token");
                    }
                }
            }
        } catch (FencelockException e) {
            throw uncertain(write, e);
        }
    }

    private Optional<byte[]> read(SessionLock lock, String key) throws InterruptedException {
        Response response = lock.send(new ApiRequest("GET", "kv", lock).with("key", key), TIMEOUT_MILLIS);
        accept(response, List.of(lock));
        return response.status() == 200 ? Optional.of(response.body()) : Optional.empty();
    }

    /** Keeps the revision of a successful response, and throws the error of any other. A 404 means "no such record". */
    private void accept(Response response, List<SessionLock> locks) {
        if (response.status() / 100 != 2 && response.status() != 404) {
            throw response.error();
        }

        String revision = response.headers().firstValue("Fence-Revision").orElseThrow(response::error);
        locks.forEach(lock -> revisions.put(lock, revision));
    }

    /** Returns the error of a write that has failed. A refusal says nothing about the attempts that got no answer. */
    private static FencelockException failure(Write write, FencelockException cause) {
        return write.request.unanswered.get() > 0 ? uncertain(write, cause) : cause;
    }

    private static UncertainException uncertain(Write write, FencelockException cause) {
        return uncertain(write.locks.stream().map(SessionLock::name).toList(), cause);
    }

    static UncertainException uncertain(List<String> locks, FencelockException cause) {
        String names = String.join(", ", locks);
        String message = "a write behind " + names + " may have been applied, so read before you repeat it: ";
        return new UncertainException(message + cause.getMessage(), cause);
    }

    static void checkKey(String key) {
        if (key.isEmpty() || key.getBytes(UTF_8).length > MAX_KEY_BYTES) {
            throw new IllegalArgumentException("a key must have 1 to 1,024 bytes");
        }
        checkText("a key", key);
    }

    static void checkText(String what, String text) {
        if (!UTF_8.newEncoder().canEncode(text)) { // it would be sent as "?", and so name another record
            throw new IllegalArgumentException(what + " must not contain half of a surrogate pair");
        }
    }

    static void checkLimits(Collection<Changes> changes) {
        int count = 0;
        long bytes = 0;
        for (Changes own : changes) {
            for (byte[] value : own.values.values()) {
                count++;
                bytes += value == null ? 0 : value.length;
            }
        }

        if (changes.size() > MAX_LOCKS) {
            throw new IllegalArgumentException(
                    "a commit covers all locks of its set, so take at most " + MAX_LOCKS + ", not " + changes.size());
        }
        if (count > MAX_CHANGES) {
            throw new IllegalArgumentException("a commit may have at most " + MAX_CHANGES + " changes, not " + count);
        }
        if (bytes > MAX_VALUE_BYTES) {
            throw new IllegalArgumentException("one write may have at most 1 MiB of values, not " + bytes + " bytes");
        }
    }
}
