package io.github.fencelock.spring;

import com.zaxxer.hikari.HikariDataSource;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.internal.FencedDatabase;
import io.github.fencelock.jdbc.SqlFence;
import io.github.fencelock.spring.bank.Account;
import jakarta.persistence.EntityManager;
import java.lang.reflect.UndeclaredThrowableException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.Map;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.TransactionTemplate;

/** A way of running a fenced transaction on a single connection, for {@link OutcomesTest}. */
abstract class Library implements AutoCloseable {
    /** The code in a transaction. It gets the transaction's connection, which it may hand to other threads. */
    interface Block {
        void run(Connection connection) throws Exception;
    }

    static Library open(String name, String url) {
        return switch (name) {
            case "SqlFence with HikariCP" -> new Jdbc(pool(url));
            case "SqlFence with one connection" -> new Jdbc(new SingleConnectionDataSource(url, true));
            case "JdbcTemplate" -> new SpringJdbc(pool(url));
            case "JPA" -> new SpringJpa(pool(url));
            default -> throw new IllegalArgumentException(name);
        };
    }

    private static DataSource pool(String url) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        pool.setMaximumPoolSize(1);
        return pool;
    }

    final DataSource source;

    Library(DataSource source) {
        this.source = source;
    }

    /** Runs a fenced transaction. It wraps the block's checked exceptions. */
    abstract void transaction(TokenHolder holder, Block block) throws Exception;

    /** Takes 10 from an account in the way that the library's users do, on the block's thread. */
    void withdraw(Connection connection, long id) throws Exception {
        execute(connection, withdrawal(id));
    }

    /** Builds a statement on the block's thread, for any thread to run. */
    Callable<?> prepare(Connection connection, String sql) throws SQLException {
        return connection.prepareStatement(sql)::execute;
    }

    /** Runs a block in a nested transaction, which is rolled back if the block throws. */
    void nest(Connection connection, Block block) throws Exception {
        Savepoint start = connection.setSavepoint();
        try {
            block.run(connection);
        } catch (Exception e) {
            connection.rollback(start);
            throw e;
        }
        connection.releaseSavepoint(start);
    }

    void beginNested(Connection connection) throws SQLException {
        connection.setSavepoint();
    }

    abstract void rollBack(Connection connection) throws SQLException;

    @Override
    public void close() {
        if (source instanceof HikariDataSource pool) {
            pool.close();
        } else {
            ((SingleConnectionDataSource) source).destroy();
        }
    }

    static String withdrawal(long id) {
        return "UPDATE accounts SET balance = balance - 10 WHERE id = " + id;
    }

    static boolean execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            return statement.execute(sql);
        }
    }

    private static void runUnchecked(Block block, Connection connection) {
        try {
            block.run(connection);
        } catch (RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw new UndeclaredThrowableException(e);
        }
    }

    static final class Jdbc extends Library {
        Jdbc(DataSource source) {
            super(source);
        }

        @Override
        void transaction(TokenHolder holder, Block block) throws SQLException {
            SqlFence.of(source).runTransaction(holder, connection -> runUnchecked(block, connection));
        }

        @Override
        void rollBack(Connection connection) throws SQLException {
            connection.rollback();
        }
    }

    /** The transactional methods of an application. */
    public static class Methods {
        @Transactional
        public void required(Runnable body) {
            body.run();
        }

        @Transactional(timeout = 1)
        public void withinASecond(Runnable body) {
            body.run();
        }

        @Transactional(propagation = Propagation.NESTED)
        public void nested(Runnable body) {
            body.run();
        }
    }

    abstract static class Spring extends Library {
        final PlatformTransactionManager manager;
        final Methods methods;
        private final TransactionFence fence;

        Spring(DataSource source, PlatformTransactionManager manager) {
            super(source);
            var proxies = new ProxyFactory(new Methods());
            proxies.addAdvice(new TransactionInterceptor(
                    (TransactionManager) manager, new AnnotationTransactionAttributeSource()));

            this.manager = manager;
            this.methods = (Methods) proxies.getProxy();
            this.fence = new TransactionFence(
                    true, FencedBank.NO_VIEW, () -> manager, () -> FencedDatabase.of(source, null));
        }

        @Override
        void transaction(TokenHolder holder, Block block) {
            try (var scope = fence.enter(holder)) {
                methods.required(body(block));
            }
        }

        void transactionWithinASecond(TokenHolder holder, Block block) {
            try (var scope = fence.enter(holder)) {
                methods.withinASecond(body(block));
            }
        }

        Runnable body(Block block) {
            return () -> runUnchecked(block, DataSourceUtils.getConnection(source));
        }

        /**
         * Rolls back from a method that has joined the transaction. In the outermost method, setRollbackOnly is Spring's way
         * to ask for a rollback without an exception, and programs rely on that.
         */
        @Override
        void rollBack(Connection connection) {
            new TransactionTemplate(manager).executeWithoutResult(status -> status.setRollbackOnly());
        }
    }

    static final class SpringJdbc extends Spring {
        SpringJdbc(DataSource source) {
            super(source, new JdbcTransactionManager(source));
        }

        @Override
        void withdraw(Connection connection, long id) {
            new JdbcTemplate(source).update(withdrawal(id));
        }

        @Override
        void nest(Connection connection, Block block) {
            methods.nested(body(block));
        }

        @Override
        void beginNested(Connection connection) {
            var nested = new TransactionTemplate(manager);
            nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
            manager.getTransaction(nested);
        }
    }

    /** Hibernate has no NESTED, so this uses the connection's savepoints. */
    static final class SpringJpa extends Spring {
        SpringJpa(DataSource source) {
            super(source, managerOf(source));
        }

        private static JpaTransactionManager managerOf(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setPackagesToScan(Account.class.getPackageName());
            factory.setJpaPropertyMap(Map.of("hibernate.cache.use_second_level_cache", false));
            factory.afterPropertiesSet();
            return new JpaTransactionManager(factory.getObject());
        }

        private EntityManager entities() {
            var factory = ((JpaTransactionManager) manager).getEntityManagerFactory();
            return EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
        }

        @Override
        void withdraw(Connection connection, long id) {
            entities().find(Account.class, id).add(-10);
            entities().flush();
        }

        @Override
        Callable<?> prepare(Connection connection, String sql) {
            return entities().unwrap(Session.class).createNativeMutationQuery(sql)::executeUpdate;
        }

        @Override
        public void close() {
            ((JpaTransactionManager) manager).getEntityManagerFactory().close();
            super.close();
        }
    }
}
