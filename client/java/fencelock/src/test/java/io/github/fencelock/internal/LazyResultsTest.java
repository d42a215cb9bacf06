package io.github.fencelock.internal;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;

import io.github.fencelock.internal.LazyResults.Stage;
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
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SubmissionPublisher;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import kotlin.LazyKt;
import kotlin.coroutines.intrinsics.IntrinsicsKt;
import kotlin.sequences.SequencesKt;
import kotlinx.coroutines.CompletableDeferredKt;
import kotlinx.coroutines.flow.FlowKt;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Mono;

class LazyResultsTest {
    record Receipt(String id, Object balance) {}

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
                List.of(value),
                Stream.of(1, 2, value).toList(),
                new ArrayList<>(List.of(value)),
                Map.of("balance", value),
                new HashMap<>(Map.of("balance", value)),
                new Object[] {value});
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
                IntrinsicsKt.getCOROUTINE_SUSPENDED());

        for (Object value : values) {
            for (Object result : carriersOf(value)) {
                assertThatIllegalStateException()
                        .as("%s in %s", value.getClass(), result.getClass())
                        .isThrownBy(() -> LazyResults.refuse(result, "a", Stage.AFTER_WORK))
                        .withMessageContaining("wait for it");
            }
        }
    }

    @Test
    void acceptsFinishedValuesAndWhatCarriesThem() {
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
                List.of(1).iterator(),
                new Receipt("1", new CompletableFuture<>()),
                List.of(List.of(new CompletableFuture<>())),
                Collections.nCopies(Integer.MAX_VALUE, 1),
                Collections.unmodifiableList(unloaded),
                unloaded.reversed(),
                new ArrayList<>() {
                    @Override
                    public Object[] toArray() {
                        return unloaded.toArray();
                    }
                },
                unloaded);

        for (Object value : values) {
            for (Object result : carriersOf(value)) {
                assertThat(LazyResults.refuse(result, "a", Stage.AFTER_WORK) == result)
                        .isTrue();
            }
        }
        assertThat(unloaded.uses).isZero();
    }
}
