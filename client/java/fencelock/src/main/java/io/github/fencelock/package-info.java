/**
 * Distributed locks with fencing tokens. Start with {@link io.github.fencelock.Fencelock}.
 *
 * <h2>Time</h2>
 *
 * <p>A lock lives in a session, which the cluster ends one TTL after the last renewal that it has received. The client
 * counts from when that renewal was <em>sent</em>, and subtracts a tenth of the TTL (at least half a second), so its
 * local deadline comes first. It reads two clocks and believes the one that has advanced more, because {@code nanoTime}
 * stands still while the machine is suspended, and the wall clock can be set back.
 *
 * <p>Each call that asks whether a lock is held compares the clocks with that deadline, and with the limits on silence
 * and duration. It cannot rely on a background thread, which may not have run yet after a pause. A loss is final: no late
 * renewal or progress revives a lock. Even so, a process can pause right after it has asked, so only a fence protects
 * data.
 *
 * <h2>Threads</h2>
 *
 * <p>A lock belongs to no thread. Requests block the caller's thread, which may be virtual. No other thread waits for
 * their attempts. Renewals and unfinished releases run on the client's own daemon threads, which the application can
 * neither fill nor interrupt, and which end when they are idle. The client never interrupts the work, and has no
 * shutdown hook, which would release locks while their work still runs.
 *
 * <h2>The ways out</h2>
 *
 * <p>Once a request for a lock has been sent, it may hold the lock for as long as the session lasts. So on every way out,
 * the client withdraws the claim until a member confirms that or the session ends.
 *
 * <ul>
 *   <li><b>The wait ends.</b> The caller leaves the queue, and gets a {@code LockedException}.
 *   <li><b>The waiter is interrupted, or no member answers.</b> The caller gets its exception, and the claim is withdrawn
 *       in the background.
 *   <li><b>The work returns.</b> The lock is released, even on an interrupted thread. If it turns out to have been lost,
 *       the caller gets a {@code LostAtEndException}. If no member answers for ten seconds, the call returns normally
 *       and the release continues in the background.
 *   <li><b>The work throws.</b> The lock is released, and the caller gets the work's own exception. A loss is attached to
 *       it as a suppressed exception.
 *   <li><b>The work reaches a limit.</b> The lock counts as lost, and the client breaks it, which records the reason.
 *   <li><b>The client is closed.</b> Its locks count as lost and are released, and its waiters fail.
 *   <li><b>The process dies.</b> Its locks expire after the TTL.
 * </ul>
 */
@NullMarked
package io.github.fencelock;

import org.jspecify.annotations.NullMarked;
