package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.CommitLostException;
import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.spring.bank.Account;
import io.github.fencelock.spring.bank.Accounts;
import io.github.fencelock.spring.bank.Bank;
import io.github.fencelock.spring.bank.Teller;
import jakarta.persistence.CacheRetrieveMode;
import jakarta.persistence.EntityManager;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** A web application with open-in-view, a second-level cache, and a pool of only two connections. */
@SpringBootTest(
        classes = {Bank.class, PostgreSqlTest.Counter.class},
        webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT,
        properties = {
            "spring.datasource.hikari.maximum-pool-size=2",
            "spring.transaction.default-timeout=100s",
            "spring.jpa.properties.hibernate.cache.use_second_level_cache=true",
            "spring.jpa.properties.hibernate.cache.region.factory_class=jcache",
            "spring.jpa.properties.hibernate.javax.cache.missing_cache_strategy=create"
        })
class PostgreSqlTest extends FencedBank {
    private static final Database DATABASE = Database.create("postgresql").protect();

    @Value("http://127.0.0.1:${local.server.port}")
    String server;

    @Autowired
    Counter counter;

    PostgreSqlTest() {
        super(DATABASE);
    }

    @DynamicPropertySource
    static void properties(DynamicPropertyRegistry properties) {
        properties.add("spring.datasource.url", DATABASE::url);
    }

    @RestController
    static class Counter {
        @Autowired
        Fencelock locks;

        @Autowired
        Accounts accounts;

        @Autowired
        Teller teller;

        @Autowired
        EntityManager entities;

        volatile Callable<?> beforeLock = () -> null;

        @PostMapping("/withdraw/{id}")
        int withdraw(@PathVariable("id") long id) throws Exception {
            Account before = entities.createQuery("from Account where id = " + id, Account.class)
                    .getSingleResult();
            assertThat(entities.contains(before)).as("open-in-view").isTrue();
            entities.clear();

            beforeLock.call();
            Account after = locks.withLock("accounts/" + id, TIMEOUT, lock -> {
                teller.add(id, -10);
                return accounts.findById(id).orElseThrow();
            });

            assertThat(entities.contains(after))
                    .as("the view can still load lazily")
                    .isTrue();
            assertThat(entities.getProperties().get("jakarta.persistence.cache.retrieveMode"))
                    .isEqualTo(CacheRetrieveMode.USE);
            return accounts.findById(id).orElseThrow().getBalance();
        }
    }

    private Object withdraw() {
        return Rig.http("POST", server + "/withdraw/" + id, Map.of());
    }

    @Test
    void openInViewReadsAgainAfterAClear() {
        counter.beforeLock = () -> {
            deposit(TokenHolder.of(name, 1));
            return null;
        };

        assertThat(withdraw()).isEqualTo(590);
        assertThat(database.balance(id)).isEqualTo(590);
    }

    @Test
    void openInViewNeedsNoSecondConnection() {
        var bothHaveRead = new CyclicBarrier(2);
        counter.beforeLock = () -> {
            bothHaveRead.await(60, TimeUnit.SECONDS);
            fence.nextToken(Rig.lockName());
            return null;
        };

        var first = CompletableFuture.supplyAsync(this::withdraw);
        assertThat(List.of(withdraw(), first.join())).containsExactlyInAnyOrder(90, 80);
    }

    @Test
    void theSecondLevelCacheIsBypassedUnderALock() throws Exception {
        accounts.findById(id);
        deposit(TokenHolder.of(name, 1));
        assertThat(accounts.findById(id).orElseThrow().getBalance())
                .as("the cached balance")
                .isEqualTo(100);

        locks.withLock(name, TIMEOUT, lock -> teller.add(id, -10));
        assertThat(database.balance(id)).isEqualTo(590);
        assertThat(accounts.findById(id).orElseThrow().getBalance()).isEqualTo(590);
    }

    @Test
    void eachLockOfAViewBypassesTheSecondLevelCache() throws Exception {
        inView(() -> {
            for (int round = 0; round < 2; round++) {
                accounts.findById(id);
                entities.clear();
                deposit(fence.nextToken(name));

                try (var scope = fence.enter(fence.nextToken(name))) {
                    fence.enter(TokenHolder.of(Rig.lockName(), 1)).close();
                    assertThat(entities.find(Account.class, id).getBalance())
                            .as("the balance outside a transaction, after an inner lock")
                            .isEqualTo(database.balance(id));
                }
            }
            return null;
        });
    }

    @Test
    void aReadOnlyTransactionCannotWrite(@Autowired JdbcTemplate jdbc) {
        var readOnly = new TransactionTemplate(transactions.getTransactionManager());
        readOnly.setReadOnly(true);

        assertThatThrownBy(() -> locks.withLock(
                        name,
                        TIMEOUT,
                        lock -> readOnly.execute(
                                status -> jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id))))
                .hasStackTraceContaining("read-only transaction");
    }

    // The driver would report the commit of the aborted transaction as a success.
    @Test
    void anAbortedTransactionDoesNotSeemToCommit(@Autowired JdbcTemplate jdbc) {
        assertThatThrownBy(() -> locks.withLock(
                        name,
                        TIMEOUT,
                        lock -> transactions.execute(status -> {
                            jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id);
                            return assertThatThrownBy(() -> jdbc.execute("SELECT 1 / 0"));
                        })))
                .hasStackTraceContaining("aborted");

        assertThat(database.balance(id)).isEqualTo(100);
    }

    @Test
    void workThatHasCommittedIsNotReportedAsStaleAfterAFailedRollback() throws Exception {
        var lock = locks.unfenced().lock(name, TIMEOUT);
        var manager = failingToRollBack(lock::close);
        var jdbc = new JdbcTemplate(manager.getDataSource());

        try (var scope = fenceOf(manager).enter(lock)) {
            assertThatThrownBy(() -> new TransactionTemplate(manager).executeWithoutResult(status -> {
                        jdbc.update("UPDATE accounts SET balance = 90 WHERE id = ?", id);
                        jdbc.execute("COMMIT");
                        jdbc.execute("BEGIN");
                    }))
                    .isInstanceOf(TransactionSystemException.class);
        }

        assertThat(database.balance(id)).isEqualTo(90);
    }

    @Test
    void aLostCommitIsNoticed(@Autowired JdbcTemplate jdbc) {
        try (var scope = fence.enter(TokenHolder.of(name, 1))) {
            teller.add(id, -10);

            jdbc.update("UPDATE fencelock.fence SET passes = passes - 1 WHERE guard = ?", name); // as by a failover
            assertThatThrownBy(() -> teller.add(id, -10)).isInstanceOf(CommitLostException.class);
        }
    }

    @Test
    void theManagerIsStillBoots(@Autowired JpaTransactionManager manager) {
        assertThat(manager)
                .isExactlyInstanceOf(JpaTransactionManager.class)
                .isSameAs(transactions.getTransactionManager());
        assertThat(manager.getDefaultTimeout()).as("set by a customizer").isEqualTo(100);
    }

    @Test
    void aTransactionWaitsAtABusyFenceUntilItsLockEnds() throws Exception {
        try (var migration = database.source().getConnection();
                var lock = locks.unfenced().lock(name, TIMEOUT);
                var scope = fence.enter(lock)) {
            migration.setAutoCommit(false);
            migration.createStatement().execute("SELECT fencelock.bypass()");

            var release = new FutureTask<>(() -> {
                try (lock) {
                    Rig.await("the pass has started over in the same transaction", this::isWaitingAgain);
                }
                return null;
            });
            new Thread(release).start();

            assertThatThrownBy(() -> teller.add(id, -10)).isInstanceOf(StaleException.class);
            release.get();
        }
    }

    private boolean isWaitingAgain() {
        return database.jdbc().queryForObject("""
                SELECT count(*) > 0 FROM pg_stat_activity
                WHERE datname = current_database() AND wait_event_type = 'Lock' AND query_start > xact_start + '2s'
                """, Boolean.class);
    }
}
