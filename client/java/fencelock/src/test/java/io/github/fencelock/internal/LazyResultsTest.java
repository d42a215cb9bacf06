package io.github.fencelock.internal;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;

import io.reactivex.rxjava3.core.Completable;
import io.reactivex.rxjava3.core.Flowable;
import io.reactivex.rxjava3.core.Maybe;
import io.reactivex.rxjava3.core.Observable;
import io.reactivex.rxjava3.core.Single;
import io.smallrye.mutiny.Multi;
import io.smallrye.mutiny.Uni;
import java.nio.file.Path;
import java.util.AbstractList;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SubmissionPublisher;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import kotlin.LazyKt;
import kotlin.Pair;
import kotlin.coroutines.intrinsics.IntrinsicsKt;
import kotlin.sequences.SequencesKt;
import kotlinx.coroutines.CompletableDeferredKt;
import kotlinx.coroutines.flow.FlowKt;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.util.function.Tuples;

class LazyResultsTest {
    record Receipt(String id, Object balance) {}

    static class Reply {
        private final List<Mono<Integer>> balances = List.of(Mono.just(1));

        public List<Mono<Integer>> getBalances() {
            return balances;
        }
    }

    /** An object with asynchronous state of its own. */
    static class Cart {
        final CompletableFuture<Object> abandoned = new CompletableFuture<>();
        private final Flux<Integer> changes = Flux.never();
    }

    static class Channel implements AutoCloseable {
        final Flux<Integer> messages = Flux.never();

        @Override
        public void close() {}
    }

    /** A stage that declines the conversion, as its contract allows. */
    static class OpaqueStage extends CompletableFuture<Object> {
        @Override
        public CompletableFuture<Object> toCompletableFuture() {
            throw new UnsupportedOperationException();
        }
    }

    /** Stands for a collection of an ORM, which is loaded by its first use. */
    static class Unloaded extends AbstractList<Object> {
        int uses;

        @Override
        public Object get(int index) {
            throw new IndexOutOfBoundsException();
        }

        @Override
        public int size() {
            uses++;
            throw new IllegalStateException("no session");
        }
    }

    private static List<Object> carriersOf(Object value) {
        return List.of(
                value,
                Optional.of(value),
                Arrays.asList(null, 1, value),
                Map.of("balance", List.of(value)),
                Map.entry("balance", value),
                new Object[] {value},
                new AtomicReference<>(value),
                CompletableFuture.completedFuture(value),
                CompletableFuture.completedStage(value),
                new Receipt("1", value),
                new Pair<>(1, value),
                Tuples.of(1, value));
    }

    @Test
    void refusesLazyValuesAndWhatCarriesThem() {
        List<Object> values = List.of(
                new CompletableFuture<>(),
                new CompletableFuture<>().minimalCompletionStage(),
                new OpaqueStage(),
                new FutureTask<>(() -> 1),
                IntStream.of(1),
                new SubmissionPublisher<>(),
                Mono.fromCallable(() -> 1),
                Single.fromCallable(() -> 1),
                Maybe.fromCallable(() -> 1),
                Completable.fromRunnable(() -> {}),
                Observable.range(1, 2),
                Flowable.range(1, 2),
                Flowable.range(1, 2).parallel(),
                io.reactivex.Single.fromCallable(() -> 1),
                io.reactivex.Maybe.fromCallable(() -> 1),
                io.reactivex.Completable.fromRunnable(() -> {}),
                io.reactivex.Observable.range(1, 2),
                io.reactivex.Flowable.range(1, 2).parallel(),
                rx.Single.fromCallable(() -> 1),
                rx.Completable.fromAction(() -> {}),
                rx.Observable.range(1, 2),
                Uni.createFrom().item(() -> 1),
                Multi.createFrom().range(1, 2),
                FlowKt.flowOf(1),
                SequencesKt.generateSequence(() -> 1),
                CompletableDeferredKt.CompletableDeferred(null),
                LazyKt.lazy(() -> 1),
                IntrinsicsKt.getCOROUTINE_SUSPENDED(),
                new Reply());

        for (Object value : values) {
            for (Object result : carriersOf(value)) {
                assertThatIllegalStateException()
                        .as("%s in %s", value.getClass(), result.getClass())
                        .isThrownBy(() -> LazyResults.refuse(result, "a"))
                        .withMessageContaining("wait for it");
            }
        }
    }

    @Test
    void acceptsFinishedValuesAndWhatCarriesThem() {
        List<Object> cycle = new ArrayList<>();
        cycle.add(new Receipt("1", cycle));
        var unloaded = new Unloaded();

        List<Object> values = List.of(
                "text",
                new byte[1],
                Optional.empty(),
                Path.of("a"),
                (Supplier<Integer>) () -> 1,
                CompletableFuture.completedFuture(null),
                CompletableFuture.failedFuture(new IllegalStateException()),
                CompletableDeferredKt.CompletableDeferred((Object) 1),
                LazyKt.lazyOf(1),
                new Cart(),
                new Channel(),
                cycle,
                Collections.nCopies(Integer.MAX_VALUE, 1),
                Collections.unmodifiableList(new Unloaded()),
                unloaded);

        for (Object value : values) {
            for (Object result : carriersOf(value)) {
                assertThat(LazyResults.refuse(result, "a") == result).isTrue();
            }
        }
        assertThat(unloaded.uses).isZero();
    }
}
