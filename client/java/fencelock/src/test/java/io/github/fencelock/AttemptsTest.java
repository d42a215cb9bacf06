package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

class AttemptsTest extends ClientTestBase {
    private final Proxy first = startProxy();
    private final Proxy second = startProxy();

    private Fencelock newClient() {
        return Rig.client().endpoints(first.url(), second.url()).build();
    }

    @Test
    void slowMembersGrantAHoldAndGetFewDuplicates() throws Exception {
        for (Proxy proxy : List.of(first, second)) {
            Rig.http(
                    "POST",
                    proxy.control() + "/rules",
                    Map.of("fault", "late-answer", "path", "/v1/locks/", "seconds", 2.2));
        }

        try (Fencelock slow = newClient()) {
            Rig.await("a hold and its release take two requests", () -> {
                String lock = Rig.lockName();
                try {
                    slow.unfenced()
                            .tryHold(lock, Duration.ofSeconds(15))
                            .orElseThrow()
                            .release();
                } catch (UnavailableException e) {
                    return false; // The machine may have stalled.
                }
                return first.count("", "/v1/locks/" + lock) + second.count("", "/v1/locks/" + lock) == 2;
            });
        }
    }

    /** Such a member answers probes, but no request for a lock. A full poll would take four seconds. */
    @Test
    void aWaiterLeavesAMemberWithoutALeaderBeforeAFullPoll() throws Exception {
        first.inject("hang", "POST", "/v1/locks/");

        try (Fencelock waiter = newClient()) {
            waiter.runWithLock(name, WAIT, lock -> {});
            Rig.await("the lock is granted within three seconds", () -> {
                Fields.set(Fields.get(waiter, "cluster"), "preferred", 0);
                Moment began = Moment.now();
                return waiter.withLock(name, WAIT, lock -> began.age() < 3000);
            });
        }
    }

    @Test
    void aRefusedTryIsWithdrawnIfAnotherAttemptIsStillOpen() throws Exception {
        RenewedLock rival = client.unfenced().lock(name, WAIT);
        first.inject("hang", "POST", "/v1/locks/");

        try (Fencelock trying = newClient()) {
            Rig.await("an attempt hangs", () -> {
                Fields.set(Fields.get(trying, "cluster"), "preferred", 0);
                try {
                    assertThat(trying.unfenced().tryLock(name)).isEmpty();
                } catch (UnavailableException e) {
                    return false; // The machine may have stalled.
                }
                return first.count("POST", "/v1/locks/") > 0;
            });
            Rig.await("the try is withdrawn", () -> second.count("DELETE", "/v1/locks/") > 0);
            rival.close();

            Rig.http("POST", first.control() + "/deliver", Map.of());
            awaitClaims(name, 0, 0);
        }
    }

    @Test
    void lagPostponesADuplicateButNotForEver() throws Exception {
        Attempts.Sender silent = member -> new Exchange(new CompletableFuture<>(), response -> true);
        Attempts attempts = new Attempts(List.of(URI.create(first.url())), 0, new Threads(), silent);

        int age = 0;
        for (int duplicate = 0; duplicate < 2; duplicate++) {
            attempts.start(WAIT.toMillis(), Hedging.MIN_MILLIS, Hedging.MIN_MILLIS);
            for (boolean due : List.of(false, true)) {
                age += 100;
                Fields.backdate(attempts, "began", age);
                attempts.postponeIfLagging();
                assertThat(attempts.isDue()).isEqualTo(due);
            }
        }
        attempts.cancel();
    }
}
