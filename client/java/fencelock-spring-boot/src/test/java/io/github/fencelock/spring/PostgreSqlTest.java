package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.FenceLostException;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.spring.bank.Account;
import io.github.fencelock.spring.bank.Bank;
import jakarta.persistence.CacheRetrieveMode;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionTemplate;

/** An application with a second-level cache, and a pool of only two connections. */
@SpringBootTest(
        classes = Bank.class,
        webEnvironment = SpringBootTest.WebEnvironment.NONE,
        properties = {
            "spring.datasource.hikari.maximum-pool-size=2",
            "spring.transaction.default-timeout=100s",
            "spring.jpa.properties.hibernate.cache.use_second_level_cache=true",
            "spring.jpa.properties.hibernate.cache.region.factory_class=jcache",
            "spring.jpa.properties.hibernate.javax.cache.missing_cache_strategy=create"
        })
class PostgreSqlTest extends FencedBank {
    private static final Database DATABASE = Database.create("postgresql").protect();

    PostgreSqlTest() {
        super(DATABASE);
    }

    @DynamicPropertySource
    static void properties(DynamicPropertyRegistry properties) {
        properties.add("spring.datasource.url", DATABASE::url);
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
    void eachLockOfAContextBypassesTheSecondLevelCache() throws Exception {
        withContext(() -> {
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
                assertThat(entities.getProperties().get("jakarta.persistence.cache.retrieveMode"))
                        .isEqualTo(CacheRetrieveMode.USE);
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
            assertThatThrownBy(() -> teller.add(id, -10)).isInstanceOf(FenceLostException.class);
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
