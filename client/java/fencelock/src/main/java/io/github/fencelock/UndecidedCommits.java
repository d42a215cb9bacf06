package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongSupplier;
import java.util.function.Predicate;

/**
 * A client's commits of updates whose callers have left without an answer. Each read under their locks waits for their
 * outcome, so that what it shows of them is final.
 */
final class UndecidedCommits {
    private static final long TICK_MILLIS = 100; // a countdown may end early with its lock

    private final Set<UpdateCommit> commits = ConcurrentHashMap.newKeySet();
    private volatile boolean closed;

    void add(UpdateCommit commit) {
        commits.add(commit);
    }

    void remove(UpdateCommit commit) {
        commits.remove(commit);
    }

    /** Waits for the commits that have one of these locks, or throws UnavailableException when no time is left. */
    void await(Predicate<String> locks, LongSupplier millisLeft) throws InterruptedException {
        for (UpdateCommit commit : commits) {
            if (commit.names.stream().noneMatch(locks)) {
                continue;
            }

            while (!commit.decided.await(Math.min(millisLeft.getAsLong(), TICK_MILLIS), MILLISECONDS)) {
                if (millisLeft.getAsLong() <= 0) {
                    throw new UnavailableException("no member has told yet whether an earlier update of " + commit.names
                            + " was applied: retry, and check \"fencelock status\"");
                }
            }
            if (closed) {
                throw new IllegalStateException(Sessions.CLOSED);
            }
        }
    }

    /** Gives up on all commits. Closing their sessions ends them. */
    void close() {
        closed = true;
    }

    boolean isClosed() {
        return closed;
    }
}
