package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonArray;
import com.grack.nanojson.JsonObject;
import io.github.fencelock.FenceLostException;
import io.github.fencelock.Fencelock;
import io.github.fencelock.LockInterceptor.Scope;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import io.github.fencelock.jdbc.SqlFence;
import io.github.fencelock.spring.bank.Account;
import io.github.fencelock.spring.bank.Accounts;
import io.github.fencelock.spring.bank.Teller;
import jakarta.persistence.EntityManager;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.support.StaticListableBeanFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests of the fence in a Boot application with Spring Data JPA. Each database has a subclass. */
abstract class FencedBank {
    static final OpenInView NO_VIEW = new OpenInView(new StaticListableBeanFactory());

    @Autowired
    Fencelock locks;

    @Autowired
    TransactionFence fence;

    @Autowired
    Teller teller;

    @Autowired
    Accounts accounts;

    @Autowired
    TransactionTemplate transactions;

    @Autowired
    EntityManager entities;

    final Database database;
    long id;
    String name;

    FencedBank(Database database) {
        this.database = database;
    }

    @BeforeEach
    void openAccount() {
        id = database.openAccount();
        name = "accounts/" + id;
    }

    /** Deposits 500 as another process would. */
    void deposit(TokenHolder holder) {
        try {
            SqlFence.of(database.source()).transaction(holder, connection -> {
                try (var statement = connection.createStatement()) {
                    return statement.executeUpdate("UPDATE accounts SET balance = balance + 500 WHERE id = " + id);
                }
            });
        } catch (SQLException e) {
            throw new AssertionError(e);
        }
    }

    TokenHolder successor(TokenHolder holder) {
        return TokenHolder.of(holder.name(), holder.token() + 1);
    }

    TransactionTemplate propagating(int propagation) {
        var template = new TransactionTemplate(transactions.getTransactionManager());
        template.setPropagationBehavior(propagation);
        return template;
    }

    /** Binds a persistence context to the thread, as a job does that loads lazily. */
    void withContext(Callable<?> job) throws Exception {
        var factory = entities.getEntityManagerFactory();
        try (EntityManager context = factory.createEntityManager()) {
            TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(context));
            job.call();
        } finally {
            TransactionSynchronizationManager.unbindResource(factory);
        }
    }

    @Test
    void aLockIsRefusedUntilTheContextIsCleared() throws Exception {
        withContext(() -> {
            Account before = accounts.findById(id).orElseThrow();
            deposit(TokenHolder.of(name, 1));

            assertThatThrownBy(() -> locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10)))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContainingAll("holds entities", "take the lock before")
                    .hasMessageNotContaining("open-in-view");
            assertThat(before.getBalance())
                    .as("not reloaded, which would defeat @Version")
                    .isEqualTo(100);

            entities.clear();
            return locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10));
        });

        assertThat(database.balance(id)).isEqualTo(590);
    }

    @Test
    void aRefusedInnerLockNeitherSavesNorDropsAChange() throws Exception {
        withContext(() -> fence.run(fence.nextToken(name), holder -> {
            accounts.findById(id).orElseThrow().add(-10);

            assertThatThrownBy(() -> fence.nextToken(Rig.lockName())).hasMessageContaining("holds entities");
            assertThatThrownBy(() -> fence.enter(TokenHolder.of(Rig.lockName(), 1)))
                    .hasMessageContaining("holds entities");

            assertThat(database.balance(id)).isEqualTo(100);
            return teller.add(id, -1);
        }));

        assertThat(database.balance(id)).isEqualTo(89);
    }

    @Test
    void anotherThreadClosesAScopeAfterTheJob() throws Exception {
        var scope = new CompletableFuture<Scope>();
        withContext(() -> scope.complete(fence.enter(fence.nextToken(name))));

        scope.thenAcceptAsync(Scope::close).join();

        assertThatThrownBy(() -> teller.add(id, -10)).hasStackTraceContaining("it needs the lock");
    }

    @Test
    void anEvictionBeforeAStatementIsReportedAsStale(@Autowired JdbcTemplate jdbc) {
        try (var scope = fence.enter(TokenHolder.of(name, 1))) {
            assertThatThrownBy(() -> transactions.executeWithoutResult(status -> {
                        deposit(TokenHolder.of(name, 2));
                        jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id);
                    }))
                    .isInstanceOf(StaleException.class);
        }

        assertThat(database.balance(id)).isEqualTo(600);
    }

    @Test
    void aManualFlushModeIsObeyed() throws Exception {
        locks.withLock(
                name,
                TIMEOUT,
                lock -> transactions.execute(status -> {
                    entities.unwrap(Session.class).setHibernateFlushMode(FlushMode.MANUAL);
                    return teller.add(id, -10);
                }));

        assertThat(database.balance(id)).isEqualTo(100);
    }

    // Hibernate writes only when it flushes, and MariaDB refuses that write once the transaction has left the fence.
    @Test
    void changesAreFlushedBehindTheFence() throws Exception {
        locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10));
        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    void repositoriesAreFenced() throws Exception {
        locks.withLock(name, TIMEOUT, lock -> {
            Account account = accounts.findById(id).orElseThrow();
            account.add(-10);
            return accounts.save(account);
        });

        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    void aHolderInsertsItsRowBeforeItsFirstTransaction(@Autowired JdbcTemplate jdbc) throws Exception {
        long created = Database.newId();

        locks.runWithLock("accounts/" + created, TIMEOUT, lock -> {
            jdbc.update(database.upsert(), created);
            teller.add(created, 10);
            teller.add(created, 10);
        });

        assertThat(database.balance(created)).isEqualTo(20);
    }

    // An inner scope raises the outer one's fence again. ShedLock's scope begins with a drawn token.
    @Test
    void neitherAnInnerScopeNorADrawnTokenCountsAsATransaction() {
        long outer = Database.newId();
        long inner = Database.newId();

        try (var _ = fence.enter(fence.nextToken("accounts/" + outer));
                var _ = fence.enter(fence.nextToken("accounts/" + inner))) {
            database.createIfMissing(outer);
            database.createIfMissing(inner);
            transactions.execute(status -> teller.add(outer, -10) + teller.add(inner, 10));
        }

        assertThat(database.balance(outer)).isEqualTo(-10);
        assertThat(database.balance(inner)).isEqualTo(10);
    }

    @Test
    void aHolderCreatesItsRowInATransaction(@Autowired JdbcTemplate jdbc) throws Exception {
        long saved = Database.newId();
        long upserted = Database.newId();

        locks.runWithLocks(List.of("accounts/" + saved, "accounts/" + upserted), TIMEOUT, held -> {
            if (!accounts.existsById(saved)) {
                accounts.save(new Account(saved));
            }
            transactions.execute(status -> jdbc.update(database.upsert(), upserted) + teller.add(upserted, 10));
            teller.add(saved, 10);
        });

        assertThat(database.balance(saved)).isEqualTo(10);
        assertThat(database.balance(upserted)).isEqualTo(10);
    }

    // The insert could be anybody's, and the holder has seen that the row is missing.
    @Test
    void anInsertAfterTheFirstTransactionIsRefused() {
        for (boolean rollsBack : List.of(false, true)) {
            long created = Database.newId();
            try (var _ = fence.enter(TokenHolder.of("accounts/" + created, 1))) {
                transactions.executeWithoutResult(status -> {
                    assertThat(accounts.existsById(created)).isFalse();
                    if (rollsBack) {
                        status.setRollbackOnly();
                    }
                });
                database.createIfMissing(created);

                assertThatThrownBy(() -> teller.add(created, 10))
                        .as("after a rollback: " + rollsBack)
                        .isInstanceOf(StaleException.class)
                        .hasMessageContaining("FL006");
            }
        }
    }

    // Raising the fence without the receipts would make up for the lost passes.
    @Test
    void aSecondScopeNoticesALostCommit() {
        TokenHolder holder = TokenHolder.of(name, 1);
        fence.run(holder, _ -> teller.add(id, -10));
        database.jdbc().update("UPDATE " + database.fenceTable() + " SET passes = 1 WHERE guard = ?", name);

        assertThatThrownBy(() -> fence.enter(holder)).isInstanceOf(FenceLostException.class);
    }

    // An older holder could have changed what this one has read outside a transaction.
    @Test
    void theFirstTransactionNoticesThatTheFenceHasGoneBack() {
        try (var _ = fence.enter(TokenHolder.of(name, 2))) {
            database.jdbc().update("DELETE FROM " + database.fenceTable() + " WHERE guard = ?", name);
            deposit(TokenHolder.of(name, 1));

            assertThatThrownBy(() -> teller.add(id, -10)).isInstanceOf(FenceLostException.class);
        }
    }

    @Test
    void concurrentUpdatesAreAllKept() throws Exception {
        Callable<Integer> deposit = () -> locks.withLock(name, TIMEOUT, lock -> teller.add(id, 1));
        var threads = Executors.newFixedThreadPool(4);
        try {
            for (var result : threads.invokeAll(Collections.nCopies(12, deposit))) {
                result.get();
            }
        } finally {
            threads.shutdown();
        }

        assertThat(database.balance(id)).isEqualTo(112);
    }

    @Test
    void aWriteAfterTheLockIsRefused() throws Exception {
        locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10));

        assertThatThrownBy(() -> teller.add(id, -10))
                .isInstanceOf(DataAccessException.class)
                .hasStackTraceContaining(name)
                .rootCause()
                .isInstanceOfSatisfying(
                        SQLException.class, e -> assertThat(e.getSQLState()).isEqualTo("FENCE"));
        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    void twoLocksFenceOneTransaction() throws Exception {
        long other = database.openAccount();

        locks.withLocks(
                List.of(name, "accounts/" + other),
                TIMEOUT,
                held -> transactions.execute(status -> teller.add(id, -10) + teller.add(other, 10)));

        assertThat(database.balance(id)).isEqualTo(90);
        assertThat(database.balance(other)).isEqualTo(110);
    }

    @Test
    void nothingRunsIfALockIsTakenOverDuringTheWaitForTheNext() throws Exception {
        String next = name + "/other";
        var call = new FutureTask<>(() -> locks.withLocks(List.of(name, next), TIMEOUT, held -> teller.add(id, -10)));

        try (var busy = locks.unfenced().lock(next, TIMEOUT)) {
            new Thread(call).start();
            Rig.await("the call waits", () -> !claims(next, "waiters").isEmpty());
            var first = TokenHolder.of(
                    name, Long.parseLong(claims(name, "holders").getObject(0).getString("token")));
            SqlFence.of(database.source()).runTransaction(successor(first), db -> {});
            Rig.breakLock(first);
        }

        assertThatThrownBy(call::get).cause().isInstanceOf(StaleException.class).hasMessageContaining("has not run");
        assertThat(database.balance(id)).isEqualTo(100);
    }

    private static JsonArray claims(String name, String kind) {
        return ((JsonObject) Rig.http("GET", Rig.endpoints().get(0) + "/v1/locks/" + name, Map.of())).getArray(kind);
    }

    @Test
    void aNewerHolderOfEitherLockStopsTheTransaction() {
        List<String> names = List.of(name, name + "/other");
        for (int overtaken : List.of(0, 1)) {
            assertThatThrownBy(() -> locks.runWithLocks(names, TIMEOUT, held -> {
                        SqlFence.of(database.source()).runTransaction(successor(held.get(overtaken)), db -> {});
                        teller.add(id, -10);
                    }))
                    .isInstanceOf(StaleException.class);
        }

        assertThat(database.balance(id)).isEqualTo(100);
    }

    // Releasing the lock only after the commit would be no cure, because the transaction may have read already.
    @Test
    void everyWayOfLockingInsideATransactionIsRefused() throws Exception {
        transactions.executeWithoutResult(status -> {
            accounts.findById(id);
            for (Callable<?> call : List.<Callable<?>>of(
                    () -> locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10)),
                    () -> locks.unfenced().lock(name, TIMEOUT),
                    () -> locks.unfenced().tryLock(name),
                    () -> locks.unfenced().tryHold(name, TIMEOUT),
                    () -> fence.nextToken(name),
                    () -> fence.enter(TokenHolder.of(name, 1)))) {
                assertThatThrownBy(call::call)
                        .isInstanceOf(IllegalTransactionStateException.class)
                        .hasMessageContaining("take the lock first");
            }
        });

        assertThat(database.balance(id)).isEqualTo(100);
        locks.unfenced().tryLock(name).orElseThrow().close();
    }

    @Test
    void anAfterCommitListenerLocksWithoutItsTransaction() {
        teller.addAndPublish(id, 0, (Callable<?>) () -> locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10)));
        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    @Transactional
    void aTransactionalTestRunsAsUsual() {
        assertThat(teller.add(id, -10)).isEqualTo(90);
        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void aStaleHolderIsRefusedBeforeItsMethodRuns() {
        fence.run(TokenHolder.of(name, 1), holder -> {
            deposit(successor(holder));
            assertThatThrownBy(() -> transactions.executeWithoutResult(status -> {
                        throw new AssertionError("the transaction has begun");
                    }))
                    .isInstanceOf(StaleException.class);
            return null;
        });
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();

        // If the refused transaction were still bound to the thread, this one would join it and never commit.
        fence.run(TokenHolder.of(name, 3), holder -> teller.add(id, -10));
        assertThat(database.balance(id)).isEqualTo(590);
        assertThatThrownBy(() -> fence.enter(TokenHolder.of(name, 1))).isInstanceOf(StaleException.class);
    }

    @Test
    void aRefusalResumesWhatTheTransactionHadSuspended() {
        fence.run(
                TokenHolder.of(name, 1),
                holder -> propagating(TransactionDefinition.PROPAGATION_SUPPORTS)
                        .execute(status -> {
                            deposit(successor(holder));
                            assertThatThrownBy(() -> teller.add(id, -10)).isInstanceOf(StaleException.class);
                            assertThat(TransactionSynchronizationManager.isSynchronizationActive())
                                    .isTrue();
                            return null;
                        }));
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    }

    @Test
    void aStalledHolderIsEvicted() {
        assertThatThrownBy(() -> locks.withLock(
                        name,
                        TIMEOUT,
                        lock -> transactions.execute(status -> {
                            teller.add(id, -10);
                            accounts.flush();
                            Rig.breakLock(lock);
                            return CompletableFuture.supplyAsync(
                                            () -> fence.run(successor(lock), next -> teller.add(id, 500)))
                                    .join();
                        })))
                .isInstanceOf(StaleException.class);

        assertThat(database.balance(id)).isEqualTo(600);
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    }

    @Test
    void olderHoldersAreShutOutBeforeAnyReadAndAfterARollback() {
        fence.run(TokenHolder.of(name, 2), holder -> {
            assertThatThrownBy(() -> deposit(TokenHolder.of(name, 1))).isInstanceOf(StaleException.class);

            transactions.executeWithoutResult(status -> {
                teller.add(id, -10);
                status.setRollbackOnly();
            });
            assertThatThrownBy(() -> deposit(TokenHolder.of(name, 1))).isInstanceOf(StaleException.class);
            return teller.add(id, -20);
        });

        assertThat(database.balance(id)).isEqualTo(80);
    }

    // In MariaDB, DDL commits the pass, which the rollback then cannot undo. The context keeps its connection.
    @Test
    void aFailureAfterDdlLeavesTheTableProtected(@Autowired JdbcTemplate jdbc) throws Exception {
        withContext(() -> {
            fence.run(
                    TokenHolder.of(name, 1),
                    holder -> transactions.execute(status -> {
                        jdbc.execute("CREATE TABLE staging (id int)");
                        status.setRollbackOnly();
                        return null;
                    }));
            return assertThatThrownBy(() -> teller.add(id, -10)).hasStackTraceContaining(name);
        });

        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void aSwallowedFailureStillRollsBack() throws Exception {
        assertThatThrownBy(() -> locks.withLock(
                        name,
                        TIMEOUT,
                        lock -> transactions.execute(status -> {
                            teller.add(id, -10);
                            return assertThatThrownBy(() -> teller.add(-1, 0));
                        })))
                .isInstanceOf(UnexpectedRollbackException.class);

        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void requiresNewInsideAFencedTransactionIsRefused() throws Exception {
        locks.withLock(
                name,
                TIMEOUT,
                lock -> transactions.execute(status -> {
                    assertThatThrownBy(() -> teller.addSeparately(id, 1))
                            .isInstanceOf(UsageException.class)
                            .hasMessageContaining("REQUIRES_NEW, join that one");
                    return teller.add(id, -10);
                }));

        assertThat(database.balance(id)).isEqualTo(90);
    }

    // Hibernate has no NESTED, so this sets the savepoint by hand.
    // FencelockAutoConfigurationTest covers NESTED with plain JDBC.
    @Test
    void aRollbackToASavepointKeepsThePass(@Autowired JdbcTemplate jdbc) throws Exception {
        locks.withLock(
                name,
                TIMEOUT,
                lock -> transactions.execute(status -> {
                    jdbc.execute("SAVEPOINT attempt");
                    jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id);
                    jdbc.execute("ROLLBACK TO SAVEPOINT attempt");
                    return teller.add(id, -10);
                }));

        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    void aListenerWritesBeforeTheCommit() throws Exception {
        locks.runWithLock(name, TIMEOUT, lock -> teller.addAndPublish(id, -10, new Teller.FeeDue(id)));
        assertThat(database.balance(id)).isEqualTo(89);
    }

    @Test
    void aListenerWritesAfterTheCommit() throws Exception {
        locks.runWithLock(name, TIMEOUT, lock -> teller.addAndPublish(id, -10, new Teller.BonusDue(id)));
        assertThat(database.balance(id)).isEqualTo(95);
    }

    @Test
    void aReadOnlyMethodIsNotFlushed() throws Exception {
        int preview = locks.withLock(name, TIMEOUT, lock -> teller.preview(id, -10));
        assertThat(preview).isEqualTo(90);
        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void theTableRefusesAnotherThreadAndAWriteOutsideATransaction(@Autowired JdbcTemplate jdbc) throws Exception {
        locks.withLock(name, TIMEOUT, lock -> {
            assertThatThrownBy(() -> teller.addLater(id, -10).join()).hasStackTraceContaining(name);
            assertThatThrownBy(() -> jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id))
                    .hasStackTraceContaining(name);
            return null;
        });

        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void aFailedInnerCallLeavesOnlyTheOuterLockInForce() {
        long other = database.openAccount();
        String inner = "accounts/" + other;
        var failure = new NoClassDefFoundError();
        List<Callable<?>> calls = List.of(
                () -> fence.suspend(() -> {
                    throw failure;
                }),
                () -> fence.run(TokenHolder.of(inner, 1), holder -> {
                    throw failure;
                }),
                () -> locks.withLock(inner, TIMEOUT, lock -> {
                    throw failure;
                }),
                () -> fence.enter(TokenHolder.of(inner, 1)), // stale by now
                () -> fence.nextToken(inner)); // refused after a cluster's token

        try (var scope = fence.enter(TokenHolder.of(name, 1))) {
            for (Callable<?> call : calls) {
                assertThatThrownBy(call::call)
                        .isInstanceOfAny(failure.getClass(), StaleException.class, UsageException.class);

                teller.add(id, 1);
                assertThatThrownBy(() -> teller.add(other, 1)).hasStackTraceContaining("it needs the lock");
            }
        }

        assertThat(database.balance(id)).isEqualTo(100 + calls.size());
    }

    @Test
    void aCallbackThatThrowsLeavesTheThreadFenced() {
        var failure = new IllegalStateException("a bug in a callback");
        var beforeCommit = new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                throw failure;
            }
        };
        var afterCommit = new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                throw failure;
            }
        };

        try (var scope = fence.enter(TokenHolder.of(name, 1))) {
            for (TransactionSynchronization callback : List.of(beforeCommit, afterCommit)) {
                assertThatThrownBy(() -> transactions.executeWithoutResult(status -> {
                            teller.add(id, -10);
                            TransactionSynchronizationManager.registerSynchronization(callback);
                        }))
                        .isSameAs(failure);
            }

            deposit(TokenHolder.of(name, 2));
            assertThatThrownBy(() -> teller.add(id, -1)).isInstanceOf(StaleException.class);
        }

        assertThat(database.balance(id)).isEqualTo(590);
    }

    /** Returns a manager that calls a step after each rollback, and then reports that the rollback has failed. */
    JdbcTransactionManager failingToRollBack(Runnable step) {
        return new JdbcTransactionManager(database.source()) {
            @Override
            protected void doRollback(DefaultTransactionStatus status) {
                super.doRollback(status);
                step.run();
                throw new TransactionSystemException("cannot roll back");
            }
        };
    }

    static TransactionFence fenceOf(JdbcTransactionManager manager) {
        return new TransactionFence(
                true, NO_VIEW, () -> manager, () -> FencedDatabase.of(manager.getDataSource(), null));
    }

    @Test
    void aFailedRollbackDoesNotHideARefusal() {
        TransactionFence failing = fenceOf(failingToRollBack(() -> {}));
        deposit(TokenHolder.of(name, 2));

        assertThatThrownBy(() -> failing.enter(TokenHolder.of(name, 1)))
                .isInstanceOf(StaleException.class)
                .hasSuppressedException(new TransactionSystemException("cannot roll back"));
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    }

    @Test
    void theDatabasesCounterFencesWithoutALock() {
        TokenHolder older = fence.nextToken(name);
        fence.run(fence.nextToken(name), holder -> teller.add(id, 500));

        assertThatThrownBy(() -> fence.run(older, holder -> teller.add(id, -10)))
                .isInstanceOf(StaleException.class);
        assertThat(database.balance(id)).isEqualTo(600);
    }
}
