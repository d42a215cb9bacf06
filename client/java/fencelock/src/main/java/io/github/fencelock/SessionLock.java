package io.github.fencelock;

import io.github.fencelock.ClientObserver.Cause;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/** A claim that has been granted. */
final class SessionLock extends BasicHolder implements RenewedLock {
    static final long VERIFY_MILLIS = 2000; // short, because it delays reporting a known loss

    private final Claim claim;
    private final Session session;
    private final Cluster cluster;
    private final Watchdog watchdog;
    private final Records records = new Records(this);
    final RecordStore store; // shared by the locks of one call of withLocks

    private final CompletableFuture<Ending> ending = new CompletableFuture<>(); // the first one is final
    private final AtomicBoolean closed = new AtomicBoolean();
    private final Moment granted = Moment.now();

    SessionLock(Claim claim, long token, LockOptions options) {
        super(claim.name, token);
        this.claim = claim;
        this.session = claim.session;
        this.cluster = session.cluster;
        this.watchdog = new Watchdog(options);
        this.store = options.earlier.stream()
                .filter(earlier -> earlier.cluster == cluster) // a wrapper may spread a set over several clients
                .map(earlier -> earlier.store)
                .findFirst()
                .orElseGet(RecordStore::new);
    }

    @Override
    public boolean isHeld() {
        expireIfDue();
        return !ending.isDone();
    }

    /** Ends the lock if its session has ended, or it has reached a limit. */
    void expireIfDue() {
        Ending expired = session.endReason();
        String overdue = watchdog.overdue();
        if (expired != null) {
            lose(expired);
        } else if (overdue != null) {
            lose(new Ending(Cause.OVERDUE, overdue));
        }
    }

    @Override
    public void check() {
        if (!isHeld()) {
            throw exception(ending.join().reason());
        }
    }

    @Override
    public void progress() {
        if (isHeld()) {
            watchdog.advance();
        }
    }

    void suspendLimits() {
        if (isHeld()) {
            watchdog.suspend();
        }
    }

    void restartLimits() {
        watchdog.restart();
    }

    /** Reports whether the lock was busy when it was requested. */
    boolean hasWaited() {
        return claim.hasWaited();
    }

    @Override
    public CompletionStage<String> ended() {
        return ending.thenApplyAsync(Ending::reason, cluster.threads.pool);
    }

    @Override
    public Records records() {
        return records;
    }

    @Override
    public void close() {
        StaleException loss = release();
        if (loss != null) {
            throw new LostAtEndException("the work has ended, but " + loss.getMessage(), loss);
        }
    }

    /** Releases the lock, and returns the loss if it was no longer held. */
    @Nullable
    StaleException release() {
        if (closed.getAndSet(true)) {
            return null;
        }

        if (!isHeld() || !end(new Ending(Cause.RELEASE, "it was released"))) {
            recordIfOverdue(); // the background task may not have run yet, and the process may be about to exit
            claim.release();
            return exception(ending.join().reason());
        }

        Duration held = granted.elapsed();
        StaleException loss = releaseClaim();
        cluster.report(observer -> observer.ended(held, loss == null ? Cause.RELEASE : Cause.CLAIM));
        return loss;
    }

    /** Releases a lock whose loss would not matter to the caller. After millisLeft, the release continues in the background. */
    void withdraw(LongSupplier millisLeft) {
        closed.set(true);
        if (isHeld() && end(new Ending(Cause.RELEASE, "it was released"))) { // a lost lock releases itself
            Duration held = granted.elapsed();
            claim.release(millisLeft);
            cluster.report(observer -> observer.ended(held, Cause.RELEASE));
        }
    }

    private @Nullable StaleException releaseClaim() {
        Response response = claim.release();
        if (response == null) {
            return findBreak();
        }
        return response.status() >= 400 ? exception(response.detail()) : null;
    }

    /** Verifies a lock whose release got no answer. The release may have been applied, so only a break counts as a loss. */
    private @Nullable StaleException findBreak() {
        try {
            Response response = sendFinal(new ApiRequest("GET", "verify", this));
            return response.json().has("break") ? exception(response.detail()) : null;
        } catch (UnavailableException e) {
            return null; // the work ended before the local deadline
        }
    }

    /** Sends a request about a lock that has ended. */
    private Response sendFinal(ApiRequest request) {
        return cluster.sendUninterruptibly(request, session.within(Moment.countdown(Cluster.ANSWER_MILLIS)));
    }

    /** Sends a holder's request, or throws StaleException if the lock has ended. */
    Response send(ApiRequest request, long timeoutMillis) throws InterruptedException {
        Response response = sendWhileHeld(List.of(this), request, timeoutMillis);
        if (response.isLoss()) {
            recordRefusal(request, response);
            check();
        }
        return response;
    }

    /** Sends a request for locks of one client, or throws StaleException if one ends before a member has answered. */
    static Response sendWhileHeld(List<SessionLock> locks, ApiRequest request, long timeoutMillis)
            throws InterruptedException {
        locks.forEach(SessionLock::check);

        Cluster cluster = locks.get(0).cluster;
        LongSupplier left = Moment.countdown(timeoutMillis);
        try {
            return cluster.send(request, () -> locks.stream().allMatch(SessionLock::isHeld) ? left.getAsLong() : 0);
        } catch (UnavailableException e) {
            locks.forEach(SessionLock::check);
            throw e;
        }
    }

    /** Waits until this client's updates of these locks are decided, or throws StaleException if a lock ends first. */
    static void awaitUpdates(List<SessionLock> locks, long timeoutMillis) throws InterruptedException {
        LongSupplier left = Moment.countdown(timeoutMillis);
        try {
            locks.get(0)
                    .cluster
                    .undecided
                    .await(
                            name -> locks.stream().anyMatch(lock -> lock.name().equals(name)),
                            () -> locks.stream().allMatch(SessionLock::isHeld) ? left.getAsLong() : 0);
        } catch (UnavailableException e) {
            locks.forEach(SessionLock::check);
            throw e;
        }
    }

    /** Ends the lock, because a member has answered a request by saying that it is no longer held. */
    void recordRefusal(ApiRequest request, Response response) {
        if (request.isForRecord()) {
            cluster.report(observer -> observer.refused(response.is("stale")));
        }
        lose(response.detail());
    }

    /** Ends the lock if a member says that it is no longer held. */
    void verify() {
        try {
            verify(VERIFY_MILLIS);
        } catch (InterruptedException e) {
            // The next renewal decides.
        }
    }

    void verify(long timeoutMillis) throws InterruptedException {
        try {
            send(new ApiRequest("GET", "verify", this), timeoutMillis);
        } catch (FencelockException e) {
            // A loss has been recorded. Without an answer, the next renewal decides.
        }
    }

    /** Like verify, but for members that are slow: it makes a single attempt, and waits longer. */
    void verifyOnce() {
        if (!isHeld()) {
            return;
        }

        try {
            Response response = cluster.sendOnce(new ApiRequest("GET", "verify", this));
            if (response.isLoss()) {
                lose(response.detail());
            }
        } catch (InterruptedException | UnavailableException e) {
            // A later renewal decides.
        }
    }

    void lose(String reason) {
        lose(new Ending(Cause.CLAIM, reason));
    }

    void lose(Ending loss) {
        if (end(loss)) {
            cluster.report(observer -> observer.ended(granted.elapsed(), loss.cause()));
            cluster.threads.warn(exception(loss.reason()).getMessage());
            cluster.threads.cleanup.execute(() -> {
                recordIfOverdue();
                claim.releaseInBackground(0);
            });
        }
    }

    private boolean end(Ending how) {
        session.unwatch(this);
        return ending.complete(how);
    }

    /** Breaks an overdue lock, because a break records its reason and a release does not. */
    private void recordIfOverdue() {
        Ending how = ending.join();
        if (how.cause() != Cause.OVERDUE) {
            return;
        }

        ApiRequest request =
                new ApiRequest("POST", "break/" + name()).with("token", token()).with("reason", how.reason());
        try {
            sendFinal(request);
        } catch (UnavailableException e) {
            // The release follows in any case.
        }
    }

    StaleException exception(String reason) {
        return new StaleException("the lock " + name() + " is no longer held: " + reason);
    }
}
