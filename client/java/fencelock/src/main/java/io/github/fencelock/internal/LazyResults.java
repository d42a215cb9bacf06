package io.github.fencelock.internal;

import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.Spliterator;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import org.jspecify.annotations.Nullable;

/**
 * Refuses a result whose work is still to come, and would therefore run without the lock and the fence.
 *
 * <p>Other libraries' types are recognized by name, because this library depends on none of them.
 *
 * <p>The check looks at the result, and one level into the containers that it knows by their exact class. It reads no
 * fields. It opens no subclass and no view of another collection, since that could run the user's code, or make an ORM
 * load data.
 */
public final class LazyResults {
    /** When a result is checked, which decides what a refusal means for the work. */
    public enum Stage {
        /** The work has made its own commits, if any. */
        AFTER_WORK("The work has run, and whatever it has committed stays committed"),
        /** The caller rolls the work's transaction back. */
        BEFORE_COMMIT("Its transaction has not committed"),
        /** The caller drops an update's changes. An iterator counts as lazy too, since it may have yet to make them. */
        BEFORE_UPDATE("The update has not committed");

        private final String outcome;

        Stage(String outcome) {
            this.outcome = outcome;
        }
    }

    private static final Set<String> LAZY_TYPES = Set.of(
            "java.util.stream.BaseStream",
            "java.util.concurrent.Flow$Publisher",
            "org.reactivestreams.Publisher",
            "io.smallrye.mutiny.Uni",
            "io.reactivex.rxjava3.core.CompletableSource",
            "io.reactivex.rxjava3.core.MaybeSource",
            "io.reactivex.rxjava3.core.ObservableSource",
            "io.reactivex.rxjava3.core.SingleSource",
            "io.reactivex.rxjava3.parallel.ParallelFlowable",
            "io.reactivex.CompletableSource",
            "io.reactivex.MaybeSource",
            "io.reactivex.ObservableSource",
            "io.reactivex.SingleSource",
            "io.reactivex.parallel.ParallelFlowable",
            "rx.Completable",
            "rx.Observable",
            "rx.Single",
            "kotlin.coroutines.intrinsics.CoroutineSingletons", // what a suspend function returns when it suspends
            "kotlin.sequences.Sequence",
            "kotlinx.coroutines.flow.Flow",
            "org.springframework.web.context.request.async.WebAsyncTask");

    /** The types that are lazy only until they have finished, each with the method that tells. */
    private static final Map<String, String> FINISHING_TYPES = Map.of(
            "kotlinx.coroutines.Job", "isCompleted",
            "kotlin.Lazy", "isInitialized",
            "org.springframework.web.context.request.async.DeferredResult", "isSetOrExpired");

    private static final String RESPONSE_ENTITY = "org.springframework.http.ResponseEntity";

    /** The collections that hold their own elements. A TreeSet is not among them, because its subsets have its class. */
    private static final Set<Class<?>> PLAIN_COLLECTIONS = Set.copyOf(List.of(
            java.util.ArrayDeque.class,
            java.util.ArrayList.class,
            java.util.EnumMap.class,
            java.util.HashMap.class,
            java.util.HashSet.class,
            java.util.Hashtable.class,
            java.util.IdentityHashMap.class,
            java.util.LinkedHashMap.class,
            java.util.LinkedHashSet.class,
            java.util.LinkedList.class,
            java.util.PriorityQueue.class,
            java.util.Stack.class,
            java.util.TreeMap.class,
            java.util.Vector.class,
            java.util.concurrent.ArrayBlockingQueue.class,
            java.util.concurrent.ConcurrentHashMap.class,
            java.util.concurrent.ConcurrentLinkedDeque.class,
            java.util.concurrent.ConcurrentLinkedQueue.class,
            java.util.concurrent.ConcurrentSkipListMap.class,
            java.util.concurrent.CopyOnWriteArrayList.class,
            java.util.concurrent.CopyOnWriteArraySet.class,
            java.util.concurrent.LinkedBlockingDeque.class,
            java.util.concurrent.LinkedBlockingQueue.class,
            Arrays.asList().getClass(),
            Collections.singleton(1).getClass(),
            Collections.singletonList(1).getClass(),
            Collections.singletonMap(1, 1).getClass(),
            List.of().getClass(), // each of these factories has one class for the smallest sizes, and one for the rest
            List.of(1).getClass(),
            Map.of().getClass(),
            Map.of(1, 1).getClass(),
            Set.of().getClass(),
            Set.of(1).getClass()));

    private static final ClassValue<Shape> SHAPES = new ClassValue<>() {
        @Override
        protected Shape computeValue(Class<?> type) {
            Set<Class<?>> supertypes = supertypes(type);
            return new Shape(
                    supertypes.stream().map(Class::getName).anyMatch(LAZY_TYPES::contains),
                    supertypes.stream()
                            .filter(supertype -> FINISHING_TYPES.containsKey(supertype.getName()))
                            .findAny()
                            .orElse(null));
        }
    };

    /** Whether a class is one of the lazy types, and which of the finishing types it is, if any. */
    private record Shape(boolean lazy, @Nullable Class<?> finishing) {}

    private LazyResults() {}

    /**
     * Returns the result of some work, unless it is lazy or directly contains something lazy.
     *
     * @param scope what the work has run under, such as a lock's name
     * @throws IllegalStateException if it is refused
     */
    public static <T extends @Nullable Object> T refuse(T result, String scope, Stage stage) {
        Object lazy = isLazy(result, stage)
                ? result
                : Arrays.stream(contents(result))
                        .filter(value -> isLazy(value, stage))
                        .findFirst()
                        .orElse(null);
        if (lazy == null) {
            return result;
        }

        String carrier = lazy == result ? "" : " in a " + result.getClass().getTypeName();
        throw new IllegalStateException("the work under " + scope + " returned a "
                + lazy.getClass().getName() + carrier + ", which would run without the lock and the fence: wait for it"
                + " in the work, or create it after the call. " + stage.outcome);
    }

    private static boolean isLazy(@Nullable Object value, Stage stage) {
        return switch (value) {
            case null -> false;
            case Iterator<?> _, Spliterator<?> _ when stage == Stage.BEFORE_UPDATE -> true;
            case CompletionStage<?> pending -> !isDone(pending);
            case Future<?> future -> !future.isDone();
            default -> {
                Shape shape = SHAPES.get(value.getClass());
                Class<?> type = shape.finishing;
                yield shape.lazy || type != null && !(Boolean) call(value, type, FINISHING_TYPES.get(type.getName()));
            }
        };
    }

    private static boolean isDone(CompletionStage<?> stage) {
        try {
            return stage.toCompletableFuture().isDone();
        } catch (UnsupportedOperationException e) {
            return false; // it will not tell
        }
    }

    private static @Nullable Object[] contents(@Nullable Object result) {
        return switch (result) {
            case null -> new Object[0];
            case Object[] array -> array;
            case Optional<?> optional -> new Object[] {optional.orElse(null)};
            case Collection<?> collection when PLAIN_COLLECTIONS.contains(result.getClass()) -> copy(collection);
            case Map<?, ?> map when PLAIN_COLLECTIONS.contains(result.getClass()) -> copy(map.values());
            default ->
                result.getClass().getName().equals(RESPONSE_ENTITY)
                        ? new Object[] {call(result, result.getClass(), "getBody")}
                        : new Object[0];
        };
    }

    private static @Nullable Object[] copy(Collection<?> collection) {
        try {
            return collection.toArray();
        } catch (RuntimeException e) {
            return new Object[0]; // another thread is changing it, which is no reason to fail the work
        }
    }

    /** Calls a public method of another library's type. */
    private static @Nullable Object call(Object value, Class<?> type, String method) {
        try {
            return type.getMethod(method).invoke(value);
        } catch (ReflectiveOperationException e) {
            throw new LinkageError("call " + type.getName() + "." + method, e);
        }
    }

    /** Returns a type with all that it extends or implements. */
    private static Set<Class<?>> supertypes(Class<?> type) {
        Set<Class<?>> all = new HashSet<>(Set.of(type));
        if (type.getSuperclass() != null) {
            all.addAll(supertypes(type.getSuperclass()));
        }
        for (Class<?> implemented : type.getInterfaces()) {
            all.addAll(supertypes(implemented));
        }
        return all;
    }
}
