package io.github.fencelock.internal;

import io.github.fencelock.UsageException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.Statement;
import java.util.Arrays;
import java.util.concurrent.locks.StampedLock;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The connection as a transaction's work gets it. It works only until that work ends, and cannot end the transaction.
 *
 * <p>Without it, a thread that outlives the work could write between our rollback and the connection's return to the pool,
 * where autocommit would store that write. And if the source does not invalidate its handles, the write would land in the
 * next holder's transaction. So the connection, and each statement and result set that comes from it, is a proxy. Every
 * call holds a read lock, and {@link #takeBack} takes the write lock for good.
 */
final class LentConnection {
    /** The interfaces that a proxy needs, so that it can be cast to those of the driver. */
    private static final ClassValue<Class<?>[]> INTERFACES = new ClassValue<>() {
        @Override
        protected Class<?>[] computeValue(Class<?> type) {
            return interfaces(type)
                    .filter(found -> Modifier.isPublic(found.getModifiers()) && !found.isSealed())
                    .filter(found -> found.getModule().isExported(found.getPackageName()))
                    .distinct()
                    .toArray(Class<?>[]::new);
        }
    };

    private final StampedLock calls = new StampedLock();
    private final Handle root;
    private volatile boolean ended;
    private volatile @Nullable String misuse; // the call with which the work has tried to end the transaction

    LentConnection(Connection connection) {
        root = new Handle(connection, null);
    }

    Connection connection() {
        return (Connection) root.proxy;
    }

    /** Refuses further calls, and waits for those that other threads have begun, as the driver's rollback would. */
    void takeBack() {
        ended = true;
        calls.writeLock();
    }

    /** Throws if the work has tried to end the transaction, which then must not commit. */
    void requireNoMisuse() {
        if (misuse != null) {
            throw new UsageException(
                    "the work has called " + misuse + " on the fence's connection, so nothing is"
                            + " written: return from the work to commit, throw to roll back, and use a savepoint to undo a part");
        }
    }

    private static Stream<Class<?>> interfaces(@Nullable Class<?> type) {
        if (type == null) {
            return Stream.of();
        }
        Stream<Class<?>> inherited = Stream.concat(Arrays.stream(type.getInterfaces()), Stream.of(type.getSuperclass()))
                .flatMap(LentConnection::interfaces);
        return type.isInterface() ? Stream.concat(Stream.of(type), inherited) : inherited;
    }

    /** One of the driver's objects, and the proxy that stands for it. */
    private final class Handle implements InvocationHandler {
        private final Object target;
        private final @Nullable Handle parent;
        private final Object proxy;

        Handle(Object target, @Nullable Handle parent) {
            Class<?> type = target.getClass();
            this.target = target;
            this.parent = parent;
            this.proxy = Proxy.newProxyInstance(type.getClassLoader(), INTERFACES.get(type), this);
        }

        @Override
        public @Nullable Object invoke(Object self, Method method, Object @Nullable [] arguments) throws Throwable {
            String name = method.getName();
            if (method.getDeclaringClass() == Object.class) {
                return name.equals("equals") ? proxy == arguments[0] : method.invoke(target);
            }

            long stamp = calls.tryReadLock();
            try {
                // While takeBack waits for a statement, that statement can still be canceled.
                boolean usable = stamp != 0 && (!ended || name.equals("cancel"));
                return usable ? call(method, arguments) : answerLate(name);
            } finally {
                if (stamp != 0) {
                    calls.unlockRead(stamp);
                }
            }
        }

        private @Nullable Object call(Method method, Object @Nullable [] arguments) throws Throwable {
            String name = method.getName();
            if (this == root && name.equals("close")) {
                return null; // a pool may not roll back, and its next user would commit the work
            }
            if (this == root && endsTransaction(name, arguments)) {
                misuse = name;
                if (name.equals("rollback")) {
                    return null; // a handler usually throws the real error next
                }
                requireNoMisuse();
            }

            if (name.equals("unwrap") && ((Class<?>) arguments[0]).isInstance(proxy)) {
                return proxy;
            }

            Object result;
            try {
                result = method.invoke(target, arguments);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
            return lend(result, method.getReturnType());
        }

        private static boolean endsTransaction(String name, Object @Nullable [] arguments) {
            return switch (name) {
                case "commit", "rollback" -> arguments == null;
                case "setAutoCommit" -> (Boolean) arguments[0];
                default -> false;
            };
        }

        /** Replaces a result through which statements could be sent. */
        private @Nullable Object lend(@Nullable Object result, Class<?> declared) {
            if (!declared.isInterface()) {
                return result;
            }
            if (result instanceof Connection && declared.isInstance(root.proxy)) {
                return root.proxy;
            }
            if (parent != null && result == parent.target) {
                return parent.proxy;
            }
            if (result instanceof Statement || result instanceof ResultSet || result instanceof DatabaseMetaData) {
                return new Handle(result, this).proxy;
            }
            return result;
        }

        /** Answers a call that comes after the work has ended. The connection may have a new user, so nothing reaches it. */
        private @Nullable Object answerLate(String name) {
            return switch (name) {
                case "close", "cancel" -> null;
                case "isClosed" -> true;
                default ->
                    throw new UsageException("the fenced transaction of this connection has ended: wait inside the work"
                            + " for every thread that uses it, and keep no statement or result set");
            };
        }
    }
}
