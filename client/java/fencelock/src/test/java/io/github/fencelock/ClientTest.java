package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SubmissionPublisher;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.reactivestreams.Publisher;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

class ClientTest extends ClientTestBase {
    @Test
    void withLockReturnsTheResultAndReleases() throws Exception {
        RenewedLock first = client.withLock(name, WAIT, lock -> {
            assertThat(claims(name)).containsExactly(1, 0);
            assertThat(client.unfenced().tryLock(name)).isEmpty();
            return lock;
        });

        assertThatThrownBy(first::check).isInstanceOf(StaleException.class).hasMessageContaining("released");
        first.close();
        assertThat(client.withLock(name, WAIT, RenewedLock::token)).isGreaterThan(first.token());
    }

    @Test
    void runWithLockPassesOnACheckedException() {
        var own = new IOException();

        assertThatThrownBy(() -> client.runWithLock(name, WAIT, lock -> {
                    assertThat(claims(name)).containsExactly(1, 0);
                    throw own;
                }))
                .isSameAs(own);
    }

    @Test
    void withLockUncheckedKeepsAnInterrupt() {
        assertThat(client.withLockUnchecked(name, WAIT, RenewedLock::name)).isEqualTo(name);

        Thread.currentThread().interrupt();
        assertThatThrownBy(() -> client.withLockUnchecked(name, WAIT, RenewedLock::name))
                .hasCauseInstanceOf(InterruptedException.class);
        assertThat(Thread.interrupted()).isTrue();
    }

    @Test
    void aLockTakesTwoRequests() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock counted = proxy.client().build()) {
            counted.withLock(name, WAIT, lock -> null);

            assertThat(proxy.requests().stream()
                            .filter(request -> request.getString("path").endsWith(name))
                            .map(request -> request.getString("method") + " " + request.getString("query"))
                            .distinct()) // a slow machine adds retries
                    .map(request -> request.split(" ")[0])
                    .containsExactly("POST", "DELETE");
        }
    }

    @Test
    void aWaitThatEndsLeavesTheQueue() throws Exception {
        Proxy proxy = startProxy();
        try (Fencelock holder = Rig.client().owner("ann").build();
                Fencelock waiter = proxy.client().build()) {
            holder.unfenced().lock(name, WAIT);
            waiter.withLock(Rig.lockName(), WAIT, lock -> null);

            assertThatThrownBy(() -> waiter.unfenced().lock(name, Duration.ofMillis(900)))
                    .isInstanceOf(LockedException.class)
                    .hasMessageContaining("ann");
            assertThat(claims(name)).containsExactly(1, 0);
            assertThat(proxy.requests())
                    .anyMatch(request -> request.getString("query", "").contains("wait=0."));
        }
    }

    @Test
    void aLossDoesNotHideTheExceptionOfTheWork() {
        IOException own = new IOException("the work has failed");
        assertThatThrownBy(() -> client.withLock(name, WAIT, lock -> {
                    Rig.breakLock(lock);
                    throw own;
                }))
                .isSameAs(own);

        assertThat(own.getSuppressed()).singleElement().isInstanceOf(StaleException.class);
    }

    @Test
    void finishedWorkIsNotReportedAsLost() {
        assertThatThrownBy(() -> client.withLock(name, WAIT, lock -> {
                    Rig.breakLock(lock);
                    return null;
                }))
                .isInstanceOf(LostAtEndException.class)
                .isNotInstanceOf(StaleException.class)
                .hasMessageContaining("a drill");
    }

    @Test
    void anErrorReleasesTheLock() throws Exception {
        assertThatThrownBy(() -> client.withLock(name, WAIT, lock -> {
                    throw new StackOverflowError();
                }))
                .isInstanceOf(StackOverflowError.class)
                .hasNoSuppressedExceptions();
        awaitClaims(name, 0, 0);
    }

    @Test
    void locksAreNotReentrant() throws Exception {
        client.withLock(name, WAIT, lock -> {
            assertThatThrownBy(() -> client.withLock(name, WAIT, inner -> null)).isInstanceOf(UsageException.class);
            assertThatThrownBy(() -> client.unfenced().lock(name, WAIT)).isInstanceOf(UsageException.class);
            return client.withLock(Rig.lockName(), WAIT, other -> null);
        });

        try (RenewedLock lock = client.unfenced().lock(name, WAIT)) {
            // The next task of a pooled thread is a different caller.
            assertThatThrownBy(() -> client.unfenced().lock(name, Duration.ofMillis(1)))
                    .isInstanceOf(LockedException.class);
        }
    }

    @Test
    void theEndOfAnInnerLockLeavesTheThreadWithOnlyTheOuterOne() throws Exception {
        client.runWithLock(name, WAIT, outer -> {
            client.runWithLock(name + "/inner", WAIT, inner -> {});

            assertThatNoException().isThrownBy(() -> client.runWithLock(name + "/inner", WAIT, inner -> {}));
            assertThatThrownBy(() -> client.unfenced().lock(name, Duration.ofMillis(1)))
                    .isInstanceOf(UsageException.class);
        });
    }

    @Test
    void unfinishedResultsAreRefused() throws Exception {
        List<Object> results = List.of(
                new CompletableFuture<>(),
                new CompletableFuture<>().minimalCompletionStage(),
                new FutureTask<>(() -> 1),
                Stream.of(1),
                new SubmissionPublisher<>(),
                (Publisher<?>) subscriber -> {},
                Mono.fromCallable(() -> 1),
                List.of(io.reactivex.rxjava3.core.Single.fromCallable(() -> 1)),
                Flux.range(1, 2).map(String::valueOf));

        for (Object result : results) {
            assertThatIllegalStateException()
                    .isThrownBy(() -> client.withLock(name, WAIT, lock -> result))
                    .withMessageContainingAll("wait for it", "stays committed");
        }

        client.withLock(name, WAIT, lock -> CompletableFuture.completedStage(1));
    }

    @Test
    void theInterceptorSeesEveryWayOfLocking() throws Exception {
        List<String> calls = new ArrayList<>();
        LockInterceptor interceptor = new LockInterceptor() {
            @Override
            public void beforeLock(String lock) {
                if (!lock.equals(name)) {
                    throw new UsageException("refused");
                }
            }

            @Override
            public Scope enter(TokenHolder holder) {
                calls.add("enter");
                return () -> calls.add("close with " + claims(name));
            }
        };

        try (Fencelock hooked = Rig.client().interceptor(interceptor).build()) {
            hooked.withLock(name, WAIT, lock -> calls.add("work"));
            assertThat(calls).containsExactly("enter", "work", "close with [1, 0]");

            assertThatThrownBy(() -> hooked.withLock("other", WAIT, lock -> null))
                    .hasMessage("refused");
            assertThatThrownBy(() -> hooked.unfenced().lock("other", WAIT)).hasMessage("refused");
            assertThatThrownBy(() -> hooked.unfenced().tryLock("other")).hasMessage("refused");
            assertThatThrownBy(() -> hooked.unfenced().tryHold("other", WAIT)).hasMessage("refused");
        }
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "", "/a", "a/", "a//b", "a/../b", "a/@", "a/@seal", "@broken", "Job#run", "a\n", "a\u0085", "a\ud800"
            })
    void invalidNamesAreRefused(String invalid) {
        assertThatIllegalArgumentException()
                .isThrownBy(() -> client.unfenced().tryLock(invalid))
                .withMessageContaining("accounts/42");
    }

    /** Records its calls, and throws in one of them. */
    private record FaultyInterceptor(String failing, List<String> calls) implements LockInterceptor {
        @Override
        public void beforeLock(String lock) {}

        @Override
        public Scope enter(TokenHolder holder) {
            call("enter");
            return () -> call("close");
        }

        void call(String step) {
            calls.add(step);
            if (step.equals(failing)) {
                throw new IllegalStateException(step);
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"enter", "work", "close"})
    void aFailedStepClosesTheOuterScopeAndReleases(String step) throws Exception {
        var outer = new FaultyInterceptor("none", new ArrayList<>());
        var inner = new FaultyInterceptor(step, new ArrayList<>());

        try (Fencelock hooked =
                Rig.client().interceptor(outer).interceptor(inner).build()) {
            assertThatThrownBy(() -> hooked.runWithLock(name, WAIT, lock -> inner.call("work")))
                    .hasMessage(step);

            assertThat(outer.calls).containsExactly("enter", "close");
            assertThat(inner.calls).endsWith(step.equals("enter") ? "enter" : "close");
            awaitClaims(name, 0, 0);
            hooked.unfenced().lock(name, WAIT).close(); // the thread no longer counts as the holder
        }
    }

    @Test
    void anObserverThatThrowsAffectsNeitherTheLockNorOtherObservers() throws Exception {
        List<String> calls = new ArrayList<>();
        ClientObserver faulty = new ClientObserver() {
            @Override
            public void acquired(Duration waited, Exception failure) {
                calls.add("acquired");
                throw new NoClassDefFoundError();
            }

            @Override
            public void ended(Duration held, Cause cause) {
                calls.add("ended");
                throw new IllegalStateException();
            }
        };

        try (Fencelock observed = Rig.client().observer(faulty).observer(faulty).build()) {
            observed.runWithLock(name, WAIT, RenewedLock::check);

            assertThat(calls).containsExactly("acquired", "acquired", "ended", "ended");
            awaitClaims(name, 0, 0);
        }
    }

    @Test
    void namesAreEscapedAsTheMembersDo() throws Exception {
        String odd = name + "/It's 100% ü😀\\?&+;";
        try (RenewedLock lock = client.unfenced().lock(odd, WAIT)) {
            lock.records().put("a key&", new byte[] {1});
            assertThat(TokenHolder.parse(lock.sequencer(), odd).token()).isEqualTo(lock.token());
            assertThatThrownBy(() -> TokenHolder.parse(lock.sequencer(), name)).isInstanceOf(UsageException.class);
            assertThatThrownBy(() -> TokenHolder.parse(null, name)).isInstanceOf(UsageException.class);
        }
    }

    @Test
    void closingTheClientEndsHoldersAndWaiters() throws Exception {
        RenewedLock lock = client.unfenced().lock(name, WAIT);
        Task<RenewedLock> waiter = startTask(() -> client.unfenced().lock(name, WAIT));
        awaitClaims(name, 1, 1);

        client.close();

        assertThat(lock.isHeld()).isFalse();
        assertThatThrownBy(waiter.result()::get).cause().hasMessageContaining("closed");
        awaitClaims(name, 0, 0);
        assertThatThrownBy(lock::close).isInstanceOf(LostAtEndException.class);
        assertThatIllegalStateException().isThrownBy(() -> client.unfenced().tryHold(name, WAIT));
    }
}
