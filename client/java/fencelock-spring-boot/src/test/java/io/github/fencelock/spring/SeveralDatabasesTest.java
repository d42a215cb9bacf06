package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import io.github.fencelock.jdbc.SqlFence;
import io.github.fencelock.spring.bank.Bank;
import io.github.fencelock.spring.bank.Teller;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application that reads from a replica, and has a second manager for a database without a fence. */
@SpringBootTest(
        classes = {Bank.class, SeveralDatabasesTest.Databases.class},
        webEnvironment = SpringBootTest.WebEnvironment.NONE)
class SeveralDatabasesTest {
    private static final Database PRIMARY = Database.create("postgresql").protect();
    private static final Database REPLICA = Database.create("postgresql"); // it never catches up
    private static final Database ARCHIVE = Database.create("postgresql");

    @Autowired
    Fencelock locks;

    @Autowired
    Teller teller;

    static class Databases {
        /** Either of the two usual ways of routing would send a read-only transaction to the replica. */
        @Bean
        @Primary
        DataSource dataSource() {
            var router = new AbstractRoutingDataSource() {
                @Override
                protected Object determineCurrentLookupKey() {
                    return TransactionSynchronizationManager.isCurrentTransactionReadOnly();
                }
            };
            router.setTargetDataSources(Map.of(false, PRIMARY.source(), true, REPLICA.source()));
            router.initialize();

            var lazy = new LazyConnectionDataSourceProxy(router);
            lazy.setReadOnlyDataSource(REPLICA.source());
            return lazy;
        }

        @Bean
        @Primary
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }

        @Bean
        JdbcTransactionManager archiveManager() {
            return new JdbcTransactionManager(ARCHIVE.source());
        }
    }

    @Test
    void aReadOnlyMethodUnderALockReadsThePrimary() throws Exception {
        long id = PRIMARY.openAccount();
        REPLICA.jdbc().update("INSERT INTO accounts VALUES (?, 100)", id);
        locks.withLock("accounts/" + id, TIMEOUT, lock -> teller.add(id, 500));

        assertThat(teller.preview(id, 0)).isEqualTo(100);
        int underLock = locks.withLock("accounts/" + id, TIMEOUT, lock -> teller.preview(id, 0));
        assertThat(underLock).isEqualTo(600);
        assertThat(teller.preview(id, 0)).isEqualTo(100);
    }

    @Test
    void anotherManagerIsLeftAlone(
            @Autowired @Qualifier("archiveManager") JdbcTransactionManager archive,
            @Autowired JpaTransactionManager main)
            throws Exception {
        long id = PRIMARY.openAccount();
        var archived = new JdbcTemplate(archive.getDataSource());

        locks.withLock(
                "accounts/" + id,
                TIMEOUT,
                lock -> new TransactionTemplate(main).execute(status -> {
                    new TransactionTemplate(archive)
                            .execute(inner -> archived.update("INSERT INTO accounts VALUES (?, 100)", id));
                    return teller.add(id, -10);
                }));

        assertThat(ARCHIVE.balance(id)).isEqualTo(100);
        assertThat(PRIMARY.balance(id)).isEqualTo(90);
        assertThat(archive.getTransactionExecutionListeners()).isEmpty();
    }

    @Test
    void eachTransactionPassesTheFenceOfItsTenant() {
        List<Database> tenants = List.of(PRIMARY, Database.create("postgresql").protect());
        var tenant = new AtomicInteger();
        var router = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return tenant.get();
            }
        };
        router.setTargetDataSources(
                Map.of(0, tenants.get(0).source(), 1, tenants.get(1).source()));
        router.initialize();
        var manager = new JdbcTransactionManager(router);
        String name = Rig.lockName();

        try (var scope = FencedBank.fenceOf(manager).enter(TokenHolder.of(name, 2))) {
            for (int next : List.of(1, 0, 1)) {
                tenant.set(next);
                new TransactionTemplate(manager).executeWithoutResult(status -> {});

                SqlFence fence = SqlFence.of(tenants.get(next).source());
                assertThatThrownBy(() -> fence.runTransaction(TokenHolder.of(name, 1), db -> {}))
                        .isInstanceOf(StaleException.class);
            }
        }
    }

    @Test
    void aFenceOnAnotherDataSourceIsRefused(@Autowired EntityManagerFactory factory) {
        long id = PRIMARY.openAccount();
        var fence = new TransactionFence(
                true,
                FencedBank.NO_VIEW,
                () -> new JpaTransactionManager(factory),
                () -> FencedDatabase.of(ARCHIVE.source(), null));

        assertThatThrownBy(() -> fence.run(TokenHolder.of("accounts/" + id, 1), holder -> teller.add(id, -10)))
                .isInstanceOf(UsageException.class)
                .hasMessageContaining("fencelock.sql.data-source");
        assertThat(PRIMARY.balance(id)).isEqualTo(100);
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    }
}
