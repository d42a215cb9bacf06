package io.github.fencelock.internal;

import java.lang.reflect.Field;
import java.lang.reflect.GenericArrayType;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.lang.reflect.WildcardType;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import org.jspecify.annotations.Nullable;

/**
 * Refuses a result whose work is still to come, and would therefore run without the lock and the fence.
 *
 * <p>Other libraries' types are recognized by name, because this library depends on none of them.
 *
 * <p>The search also looks into what a result carries: the contents of the JDK's, Kotlin's and Guava's containers, the
 * components of a record, and those fields of other objects that callers can read and whose type allows a lazy value.
 * It calls no getter and iterates over no other collection, since that could make an ORM load data. What an object keeps
 * to itself is not part of the result, and neither is the state of an open resource.
 */
public final class LazyResults {
    /** Bounds the cost of a large result. The search is breadth-first, so it omits the deepest values. */
    private static final int MAX_VALUES = 10_000;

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

    private static final String STANDARD_TYPES = "(java|kotlin)\\..*|com\\.google\\.common\\.collect\\..*Immutable.*";

    private static final ClassValue<Shape> SHAPES = new ClassValue<>() {
        @Override
        protected Shape computeValue(Class<?> type) {
            return new Shape(
                    isLazy(type),
                    supertypes(type).stream()
                            .filter(supertype -> FINISHING_TYPES.containsKey(supertype.getName()))
                            .findAny()
                            .orElse(null),
                    type.getName().matches(STANDARD_TYPES),
                    carryingFields(type));
        }
    };

    /** What the search needs to know about a class. If it is standard, iterating over it loads nothing. */
    private record Shape(boolean lazy, @Nullable Class<?> finishing, boolean standard, List<Field> fields) {}

    private LazyResults() {}

    /**
     * Returns the result of some work, unless it is lazy or carries something lazy.
     *
     * @param scope what the work has run under, such as a lock's name
     * @throws IllegalStateException if it is refused
     */
    public static <T extends @Nullable Object> T refuse(T result, String scope) {
        Object lazy = result == null ? null : find(result);
        if (lazy == null) {
            return result;
        }

        String carrier = lazy == result ? "" : " in a " + result.getClass().getName();
        throw new IllegalStateException("the work under " + scope + " returned a "
                + lazy.getClass().getName() + carrier + ", which would run without the lock and the fence: wait for it"
                + " in the work, or create it after the call");
    }

    private static @Nullable Object find(Object result) {
        Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        Queue<Object> pending = new ArrayDeque<>(List.of(result));
        int budget = MAX_VALUES;

        while (!pending.isEmpty()) {
            Object value = pending.remove();
            Shape shape = SHAPES.get(value.getClass());
            try {
                if (shape.lazy || isUnfinished(value, shape)) {
                    return value;
                }

                for (Object part : parts(value, shape)) {
                    if (--budget < 0) {
                        break;
                    }
                    if (part != null && seen.add(part)) {
                        pending.add(part);
                    }
                }
            } catch (ReflectiveOperationException | RuntimeException e) {
                // A future has failed, or a collection is being changed or is a view of one that is not loaded.
            }
        }
        return null;
    }

    private static boolean isUnfinished(Object value, Shape shape) throws ReflectiveOperationException {
        if (value instanceof CompletionStage<?> stage) {
            try {
                return !stage.toCompletableFuture().isDone();
            } catch (UnsupportedOperationException e) {
                return true; // it will not tell
            }
        }
        if (value instanceof Future<?> future) {
            return !future.isDone();
        }
        Class<?> type = shape.finishing;
        return type != null
                && !(Boolean)
                        type.getMethod(FINISHING_TYPES.get(type.getName())).invoke(value);
    }

    private static Collection<?> parts(Object value, Shape shape) throws IllegalAccessException {
        return switch (value) {
            case Object[] array -> Arrays.asList(array);
            case CompletableFuture<?> finished ->
                Collections.singleton(finished.toCompletableFuture().getNow(null));
            case Collection<?> collection when shape.standard -> collection;
            case Map<?, ?> map when shape.standard -> map.values();
            case Map.Entry<?, ?> entry when shape.standard -> Arrays.asList(entry.getKey(), entry.getValue());
            case Optional<?> optional -> Collections.singleton(optional.orElse(null));
            case AtomicReference<?> reference when shape.standard -> Collections.singleton(reference.get());
            default -> {
                List<@Nullable Object> parts = new ArrayList<>();
                for (Field field : shape.fields) {
                    parts.add(field.get(value));
                }
                yield parts;
            }
        };
    }

    private static List<Field> carryingFields(Class<?> type) {
        if (AutoCloseable.class.isAssignableFrom(type)) {
            return List.of();
        }

        try {
            return supertypes(type).stream()
                    .flatMap(supertype -> Arrays.stream(supertype.getDeclaredFields()))
                    .filter(field -> !Modifier.isStatic(field.getModifiers()) && !field.isSynthetic())
                    .filter(field -> type.isRecord() || mayBeLazy(field.getGenericType()) && isExposed(field))
                    .filter(Field::trySetAccessible)
                    .toList();
        } catch (LinkageError | TypeNotPresentException e) {
            return List.of(); // the class mentions an optional library that is missing
        }
    }

    /** Reports whether a declared type allows a lazy value. A field that is declared as a future is its owner's state. */
    private static boolean mayBeLazy(Type type) {
        return switch (type) {
            case Class<?> plain ->
                plain == Object.class || isLazy(plain) || plain.isArray() && mayBeLazy(plain.getComponentType());
            case ParameterizedType generic ->
                mayBeLazy(generic.getRawType())
                        || !isFuture((Class<?>) generic.getRawType())
                                && Arrays.stream(generic.getActualTypeArguments())
                                        .anyMatch(LazyResults::mayBeLazy);
            case WildcardType wildcard -> mayBeLazy(wildcard.getUpperBounds()[0]);
            case GenericArrayType array -> mayBeLazy(array.getGenericComponentType());
            default -> true; // a type variable, as in ResponseEntity<T>
        };
    }

    /** Reports whether other classes can read a field, directly or through an accessor. */
    private static boolean isExposed(Field field) {
        String name = field.getName();
        return !Modifier.isPrivate(field.getModifiers())
                || Arrays.stream(field.getDeclaringClass().getDeclaredMethods())
                        .filter(method -> !Modifier.isPrivate(method.getModifiers()) && method.getParameterCount() == 0)
                        .anyMatch(method -> method.getName().equals(name)
                                || method.getName().equalsIgnoreCase("get" + name)
                                || method.getName().equals("get"));
    }

    private static boolean isLazy(Class<?> type) {
        return supertypes(type).stream().map(Class::getName).anyMatch(LAZY_TYPES::contains);
    }

    private static boolean isFuture(Class<?> type) {
        return Future.class.isAssignableFrom(type) || CompletionStage.class.isAssignableFrom(type);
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
