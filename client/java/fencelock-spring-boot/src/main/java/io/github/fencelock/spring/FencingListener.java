package io.github.fencelock.spring;

import io.github.fencelock.LockInterceptor.Scope;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import io.github.fencelock.internal.Pass;
import io.github.fencelock.internal.Retry;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;

/**
 * Passes the fence when a transaction of one manager begins, and leaves it right before the commit.
 *
 * <p>It listens to the manager, because a wrapper would hide the manager's type from the application, and a generated
 * subclass cannot intercept the manager's methods, which are final.
 */
final class FencingListener implements TransactionExecutionListener {
    private static final boolean JPA = ClassUtils.isPresent(
            "org.springframework.orm.jpa.EntityManagerHolder", FencingListener.class.getClassLoader());

    /** The name of the empty transaction with which a scope begins. */
    private static final String ANNOUNCEMENT = "fencelock.announce";

    /** The open scopes of each thread. Another thread may remove one. */
    private final ThreadLocal<List<Entry>> entries = ThreadLocal.withInitial(CopyOnWriteArrayList::new);

    /** The fenced transactions that have not reached their commit, with their holders. */
    private final Map<TransactionExecution, List<TokenHolder>> uncommitted =
            Collections.synchronizedMap(new WeakHashMap<>());

    private final AbstractPlatformTransactionManager manager;
    private final Object resourceFactory; // with JPA, the EntityManagerFactory
    private final FencedDatabase database;

    private record Entry(TokenHolder holder, BooleanSupplier applies) {}

    private FencingListener(
            AbstractPlatformTransactionManager manager, Object resourceFactory, FencedDatabase database) {
        this.manager = manager;
        this.resourceFactory = resourceFactory;
        this.database = database;
    }

    /** Adds a new listener to the manager, after the application's own. */
    static FencingListener attach(Object bean, FencedDatabase database) {
        if (!(bean instanceof AbstractPlatformTransactionManager manager
                && bean instanceof ResourceTransactionManager local)) {
            throw new UsageException("the transactions of " + bean.getClass().getName() + " cannot be fenced: set"
                    + " fencelock.sql.transaction-manager to the name of a JPA or JDBC transaction manager");
        }

        var listener = new FencingListener(manager, local.getResourceFactory(), database);
        // Other threads may be iterating over the current list.
        var listeners = new ArrayList<>(manager.getTransactionExecutionListeners());
        listeners.add(listener);
        manager.setTransactionExecutionListeners(listeners);
        return listener;
    }

    /** See {@link TransactionFence#enterWhile}. */
    Scope enter(TokenHolder holder, BooleanSupplier applies) {
        Runnable restoreCache = JPA ? PersistenceContexts.saveCacheModes(resourceFactory) : () -> {};
        List<Entry> entered = entries.get();
        entered.removeIf(entry -> !entry.applies.getAsBoolean());

        var raising = new AtomicBoolean(true);
        var entry = new Entry(holder, () -> raising.get() || applies.getAsBoolean());
        entered.add(entry);
        Scope scope = () -> {
            if (entered.remove(entry)) {
                restoreCache.run();
            }
        };

        try {
            raise();
        } catch (RuntimeException | Error e) {
            scope.close();
            throw e;
        }
        raising.set(false);
        return scope;
    }

    /** Returns the holders that fence this thread now. */
    private List<TokenHolder> holders() {
        return entries.get().stream()
                .filter(entry -> entry.applies.getAsBoolean())
                .map(Entry::holder)
                .toList();
    }

    /** Commits a transaction that only raises the fence. */
    private void raise() {
        var empty = new TransactionTemplate(manager);
        empty.setName(ANNOUNCEMENT);

        Retry retry = Retry.beforeWork();
        while (true) {
            try {
                empty.executeWithoutResult(FencingListener::requirePass);
                return;
            } catch (UnavailableException e) {
                retry.pause(e, holders());
            }
        }
    }

    private static void requirePass(TransactionExecution transaction) {
        if (!transaction.isNewTransaction() || currentPass() == null) {
            throw new UsageException("the transaction manager has not called the fence: take the lock outside its"
                    + " transactions, and do not replace its TransactionExecutionListeners");
        }
    }

    /** Draws a token in an empty, unfenced transaction. */
    TokenHolder nextToken(String name) {
        return suspend(() -> new TransactionTemplate(manager).execute(status -> {
            try {
                return database.nextToken(connection(), name);
            } catch (SQLException e) {
                throw translate("draw a token for " + name, e);
            }
        }));
    }

    void requireNoEntities(String lock, String cure) {
        if (JPA) {
            PersistenceContexts.requireEmpty(resourceFactory, lock, cure);
        }
    }

    /** Runs work without fences. The transaction is suspended too, or a second manager of its DataSource would commit it. */
    <T extends @Nullable Object> T suspend(Supplier<T> work) {
        var outside = new TransactionTemplate(manager);
        outside.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);

        List<Entry> suspended = entries.get();
        entries.remove();
        try {
            return outside.execute(status -> work.get());
        } finally {
            entries.set(suspended);
        }
    }

    @Override
    public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
        if (failure != null || !transaction.isNewTransaction() || holders().isEmpty()) {
            return;
        }

        try {
            pass(transaction);
        } catch (RuntimeException | Error e) {
            abandon((DefaultTransactionStatus) transaction, e);
            throw e;
        }
    }

    private Connection connection() {
        if (!(TransactionSynchronizationManager.getResource(database.source()) instanceof ConnectionHolder bound)) {
            throw new UsageException("the transaction manager does not use the DataSource of the fence: name two beans"
                    + " that belong together in fencelock.sql.transaction-manager and fencelock.sql.data-source");
        }
        return bound.getConnection();
    }

    private void pass(TransactionExecution transaction) {
        Connection connection = connection();
        if (!TransactionSynchronizationManager.isSynchronizationActive()) {
            throw new UsageException("the fence needs a transaction manager whose synchronization is turned on");
        }

        try {
            if (transaction.isReadOnly()) {
                // The fence writes, and a replica may lag. A lazy DataSource chooses the server by one of these flags,
                // at the first statement. Hibernate keeps its own read-only mode, so it still does not flush.
                TransactionSynchronizationManager.setCurrentTransactionReadOnly(false);
                connection.setReadOnly(false);
            }

            List<TokenHolder> holders = holders();
            Pass pass = ANNOUNCEMENT.equals(transaction.getTransactionName())
                    ? Pass.announce(connection, database.schema(), holders)
                    : Pass.join(connection, database.schema(), holders);
            uncommitted.put(transaction, holders);
            TransactionSynchronizationManager.registerSynchronization(new Completion(pass, connection));
            TransactionSynchronizationManager.setCurrentTransactionReadOnly(transaction.isReadOnly());

            // MariaDB and MySQL cannot change a transaction that has begun.
            if (transaction.isReadOnly()
                    && connection.getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
                try (var statement = connection.createStatement()) {
                    statement.execute("SET TRANSACTION READ ONLY");
                }
            }
        } catch (SQLException e) {
            throw translate("pass the fence", e);
        }

        if (JPA) {
            PersistenceContexts.bypassCache(resourceFactory);
        }
    }

    /**
     * Rolls back a transaction that was refused. The manager would leave it bound to the thread, where the next one
     * would join it and never commit. The manager does resume what the transaction has suspended, so the rollback must
     * not do that too.
     */
    private void abandon(DefaultTransactionStatus status, Throwable refusal) {
        var withoutSuspended = new DefaultTransactionStatus(
                status.getTransactionName(),
                status.getTransaction(),
                status.isNewTransaction(),
                status.isNewSynchronization(),
                status.isNested(),
                status.isReadOnly(),
                status.isDebug(),
                null);

        try {
            manager.rollback(withoutSuspended);
        } catch (RuntimeException e) {
            refusal.addSuppressed(e);
        }
    }

    /**
     * The manager calls this after all synchronizations and event listeners, which may still write. It rolls back after
     * any exception from here except a TransactionException.
     */
    @Override
    public void beforeCommit(TransactionExecution transaction) {
        Pass pass = currentPass();
        if (pass == null || !transaction.isNewTransaction() || transaction.isRollbackOnly()) {
            return;
        }

        if (!transaction.isReadOnly() && !(JPA && PersistenceContexts.flushesManually(resourceFactory))) {
            ((DefaultTransactionStatus) transaction).flush(); // in MariaDB and MySQL, leaving closes protected tables
        }

        try {
            pass.leave();
        } catch (UncertainException e) {
            uncommitted.remove(transaction); // the work may have committed, so afterRollback must not report a refusal
            throw e;
        } catch (SQLException e) {
            throw translate("leave the fence", e);
        }
        uncommitted.remove(transaction);
    }

    /**
     * Reports an eviction, which closes the connection and so makes the rollback fail. An exception thrown here replaces
     * the rollback's failure. A rollback after a failed commit is ignored, because the outcome is unknown in that case.
     */
    @Override
    public void afterRollback(TransactionExecution transaction, @Nullable Throwable failure) {
        List<TokenHolder> holders = uncommitted.remove(transaction);
        if (failure != null && holders != null) {
            holders.forEach(TokenHolder::check);
            database.raiseAfter(failure, true, holders);
        }
    }

    private static @Nullable Pass currentPass() {
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
            for (TransactionSynchronization synchronization : TransactionSynchronizationManager.getSynchronizations()) {
                if (synchronization instanceof Completion completion) {
                    return completion.pass();
                }
            }
        }
        return null;
    }

    private static DataAccessException translate(String task, SQLException e) {
        DataAccessException translated = new SQLExceptionSubclassTranslator().translate(task, null, e);
        return translated != null ? translated : new UncategorizedSQLException(task, null, e);
    }

    /** Closes the pass before the application's callbacks run, since they may begin the holder's next transaction. */
    private record Completion(Pass pass, Connection connection) implements TransactionSynchronization {
        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void afterCommit() {
            pass.committed();
            pass.close();
        }

        @Override
        public void afterCompletion(int status) {
            try (pass) {
                if (status != STATUS_COMMITTED) {
                    boolean autoCommit = connection.getAutoCommit();
                    if (!autoCommit) {
                        connection.rollback(); // the manager may not roll back after a failed commit
                    }
                    pass.leaveCommitted();
                    connection.setAutoCommit(autoCommit);
                }
            } catch (SQLException e) {
                // The connection is broken, so it has no next user.
            }
        }
    }
}
