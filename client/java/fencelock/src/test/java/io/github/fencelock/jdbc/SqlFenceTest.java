package io.github.fencelock.jdbc;

import static io.github.fencelock.jdbc.Database.execute;
import static java.util.concurrent.TimeUnit.MINUTES;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import io.github.fencelock.CheckedConsumer;
import io.github.fencelock.CheckedFunction;
import io.github.fencelock.FenceLostException;
import io.github.fencelock.Fencelock;
import io.github.fencelock.RenewedLock;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UnavailableException;
import io.github.fencelock.UncertainException;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.Pass;
import io.github.fencelock.jdbc.Database.Driver;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.postgresql.PGConnection;

@Execution(ExecutionMode.CONCURRENT)
class SqlFenceTest {
    private static final AtomicInteger IDS = new AtomicInteger(100);

    /** Tests that must pass with every driver. Each test has an account of its own, in a protected table. */
    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    @Execution(ExecutionMode.SAME_THREAD)
    abstract static class Contract {
        final ExecutorService threads = Executors.newCachedThreadPool();
        private final Driver driver;
        Database db;
        SqlFence fence;
        int id;
        String name;

        Contract(Driver driver) {
            this.driver = driver;
        }

        @BeforeAll
        void install() throws Exception {
            db = new Database(driver);
            db.createAccounts();
            db.install("--protect", "accounts", "--guard", "accounts/", "--column", "id");
            fence = SqlFence.of(db.pool);
        }

        @AfterAll
        void close() {
            threads.shutdownNow();
            db.close();
        }

        @BeforeEach
        void createAccount() throws SQLException {
            id = IDS.incrementAndGet();
            name = "accounts/" + id;
            db.execute("INSERT INTO accounts VALUES (" + id + ", 100)");
        }

        TokenHolder holder(long token) {
            return TokenHolder.of(name, token);
        }

        /** Returns two holders, of which the account's passes its fence second. */
        List<TokenHolder> asSecond(long token) {
            return List.of(TokenHolder.of("a/" + id, token), holder(token));
        }

        /** Deletes the account's fence, as a restore may. */
        void loseFence() throws SQLException {
            String table = db.isPostgres() ? "fencelock.fence" : "fencelock_fence";
            db.execute("DELETE FROM " + table + " WHERE guard = '" + name + "'");
        }

        long deposit(Connection connection) throws SQLException {
            return execute(connection, "UPDATE accounts SET balance = balance + 1 WHERE id = " + id);
        }

        long balance() throws SQLException {
            return db.execute("SELECT balance FROM accounts WHERE id = " + id);
        }

        void runAtOnce(List<Callable<Long>> tasks) throws Exception {
            for (Future<Long> result : threads.invokeAll(tasks, 1, MINUTES)) {
                result.get();
            }
        }

        @Test
        void refusesAnOlderHolder() throws Exception {
            TokenHolder older = fence.nextToken(name);
            fence.transaction(older, this::deposit);

            TokenHolder newer = fence.nextToken(name);
            assertThatThrownBy(() -> fence.transaction(older, this::deposit))
                    .isInstanceOf(StaleException.class)
                    .hasMessageNotContaining("etcd");

            fence.transaction(newer, this::deposit);
            assertThat(balance()).isEqualTo(102);
        }

        @Test
        void leavesTheCallersTransactionAlone() throws Exception {
            db.execute("CREATE TABLE notes (id INT)");
            try (Connection connection = db.connect()) {
                connection.setAutoCommit(false);
                SqlFence shared = SqlFence.of(Database.sourceOf(connection, "close", () -> {}));
                TokenHolder holder = shared.nextToken(name);
                shared.transaction(holder, this::deposit);

                execute(connection, "INSERT INTO notes VALUES (1)");
                assertThatThrownBy(() -> shared.nextToken(name)).hasMessageContaining("already in a transaction");
                assertThatThrownBy(() -> shared.transaction(holder, this::deposit))
                        .hasMessageContaining("already in a transaction");
                assertThat(execute(connection, "SELECT COUNT(*) FROM notes")).isOne();
                connection.rollback();
            }

            assertThat(db.execute("SELECT COUNT(*) FROM notes")).isZero();
        }

        @Test
        void rollsBackAndRaisesTheFenceIfTheWorkThrows() throws Exception {
            IllegalStateException failure = new IllegalStateException();
            assertThatThrownBy(() -> fence.transaction(holder(2), connection -> {
                        deposit(connection);
                        throw failure;
                    }))
                    .isSameAs(failure)
                    .hasNoSuppressedExceptions();

            assertThatThrownBy(() -> fence.transaction(holder(1), this::deposit))
                    .isInstanceOf(StaleException.class);
            assertThat(balance()).isEqualTo(100);
        }

        @Test
        void noticesAnOlderHolderAfterARollback() throws Exception {
            try (Connection connection = db.pool.getConnection()) {
                connection.setAutoCommit(false);
                Pass.join(connection, "fencelock", List.of(holder(2))).close();
                connection.rollback();
            }

            fence.transaction(holder(1), this::deposit);
            assertThatThrownBy(() -> fence.transaction(holder(2), this::deposit))
                    .isInstanceOf(StaleException.class)
                    .hasMessageContaining("FL006");
        }

        @Test
        void replacesAFailureThatMayRestOnOutdatedReads() {
            SqlFence interleaved = SqlFence.of(new HikariDataSource() {
                private int borrowed;

                @Override
                public Connection getConnection() throws SQLException {
                    if (++borrowed == 2) { // after the rollback
                        fence.transaction(holder(1), Contract.this::deposit);
                    }
                    return db.pool.getConnection();
                }
            });
            IllegalStateException failure = new IllegalStateException("insufficient funds");

            assertThatThrownBy(() -> interleaved.transaction(holder(2), connection -> {
                        throw failure;
                    }))
                    .isInstanceOf(StaleException.class)
                    .hasSuppressedException(failure);
        }

        /** The server never hears that the first connection has ended, as after a reset by a NAT. */
        @Test
        void givesUpWaitingForItsOwnBrokenConnection() throws Exception {
            var reset = new SQLException("connection reset", "08006");
            try (Connection orphan = db.connect()) {
                SqlFence cutOff = startingWith(Database.sourceOf(orphan, "rollback|close", () -> {
                    throw reset;
                }));

                Future<?> call = threads.submit(() -> cutOff.transaction(holder(1), connection -> {
                    deposit(connection);
                    throw reset;
                }));

                assertThatThrownBy(() -> call.get(40, SECONDS)).cause().isSameAs(reset);
                assertThat(reset.getSuppressed()).singleElement().isInstanceOf(UnavailableException.class);
                fence.transaction(holder(2), this::deposit);
                orphan.abort(Runnable::run); // MySQL's driver would fail to close an evicted connection
            }
            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void noticesALostCommit() throws Exception {
            fence.transaction(asSecond(1), this::deposit);

            loseFence();
            assertThatThrownBy(() -> fence.transaction(asSecond(1), this::deposit))
                    .isInstanceOf(FenceLostException.class);
        }

        @Test
        void noticesALostCommitAfterARollback() throws Exception {
            fence.transaction(holder(1), this::deposit);

            try (Connection connection = db.connect()) {
                SqlFence restored = startingWith(Database.sourceOf(connection, "close", this::loseFence));
                assertThatThrownBy(() -> restored.transaction(holder(1), borrowed -> {
                            throw new IllegalStateException("insufficient funds");
                        }))
                        .isInstanceOf(FenceLostException.class);
            }
        }

        @Test
        void closesTheTableOfEveryLock() throws Exception {
            fence.transaction(asSecond(1), this::deposit);

            // The pool hands the same connection to this thread again.
            assertThatThrownBy(() -> db.execute("DELETE FROM accounts WHERE id = " + id))
                    .hasMessageContaining("it needs the lock");
        }

        @Test
        void passesOnADeadlock() {
            var wrapped = new IllegalStateException(new SQLException("deadlock", "40001"));

            assertThatThrownBy(() -> fence.transaction(holder(1), connection -> {
                        execute(connection, "ROLLBACK"); // as MariaDB and MySQL do
                        throw wrapped;
                    }))
                    .isSameAs(wrapped);
        }

        @Test
        void evictsAStalledHolder() throws Exception {
            assertThatThrownBy(() -> fence.transaction(holder(1), connection -> {
                        deposit(connection);
                        return fence.transaction(holder(2), this::deposit);
                    }))
                    .isInstanceOf(StaleException.class);
            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void refusesANestedTransaction() throws Exception {
            assertThatThrownBy(() ->
                            fence.transaction(holder(1), connection -> fence.transaction(holder(1), this::deposit)))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("nested");
            assertThat(balance()).isEqualTo(100);
        }

        @Test
        void letsThreadsTakeTurnsWithLocksInAnyOrder() throws Exception {
            TokenHolder other = TokenHolder.of(name + "/é", 1);
            Callable<Long> forwards = () -> fence.transaction(List.of(holder(1), other), this::deposit);
            Callable<Long> backwards = () -> fence.transaction(List.of(other, holder(1), other), this::deposit);

            for (int round = 0; round < 10; round++) {
                runAtOnce(List.of(forwards, backwards, forwards, backwards));
            }

            assertThat(balance()).isEqualTo(140);
        }

        @Test
        void losesNoUpdateWithoutALock() throws Exception {
            AtomicInteger acknowledged = new AtomicInteger();
            Callable<Long> increment = () -> {
                try {
                    TokenHolder holder = fence.nextToken(name);
                    String write = "UPDATE accounts SET balance = " + (balance() + 1) + " WHERE id = " + id;
                    fence.transaction(holder, connection -> execute(connection, write));
                    return (long) acknowledged.incrementAndGet();
                } catch (StaleException e) {
                    return 0L;
                }
            };

            for (int round = 0; round < 10; round++) { // the last to draw in each round succeeds
                runAtOnce(Collections.nCopies(4, increment));
            }

            assertThat(acknowledged).hasValueGreaterThanOrEqualTo(10);
            assertThat(balance()).isEqualTo(100 + acknowledged.get());
        }

        Connection driversOwn(Connection connection) throws SQLException {
            return switch (driver) {
                case POSTGRESQL, PGBOUNCER -> connection.unwrap(org.postgresql.jdbc.PgConnection.class);
                case MARIADB -> connection.unwrap(org.mariadb.jdbc.Connection.class);
                case MYSQL -> connection.unwrap(com.mysql.cj.jdbc.ConnectionImpl.class);
            };
        }

        @Test
        void writesNothingIfTheWorkCallsForTheEndOfTheTransaction() throws Exception {
            List<CheckedConsumer<Connection, SQLException>> calls = List.of(
                    Connection::commit,
                    Connection::rollback,
                    connection -> connection.setAutoCommit(true),
                    connection -> assertThatThrownBy(connection::commit),
                    connection -> connection.unwrap(Connection.class).commit(),
                    connection -> connection.getMetaData().getConnection().commit(),
                    connection -> connection
                            .createStatement()
                            .executeQuery("SELECT 1")
                            .getStatement()
                            .getConnection()
                            .commit());

            for (var call : calls) {
                assertThatThrownBy(() -> fence.runTransaction(holder(1), connection -> {
                            deposit(connection);
                            call.accept(connection);
                            deposit(connection);
                        }))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("throw to roll back");
            }

            var own = new SQLException("insufficient funds");
            assertThatThrownBy(() -> fence.runTransaction(holder(1), connection -> {
                        connection.setAutoCommit(false);
                        deposit(connection);
                        connection.rollback();
                        throw own;
                    }))
                    .isSameAs(own);
            assertThat(balance()).isEqualTo(100);
        }

        // Tomcat's pool would hand the open transaction to its next user, who could commit it after we report a
        // failure.
        @Test
        void keepsTheConnectionIfTheWorkClosesIt() throws Exception {
            fence.runTransaction(holder(1), connection -> {
                try (connection) {
                    deposit(connection);
                }
            });
            assertThat(balance()).isEqualTo(101);

            var own = new SQLException("insufficient funds");
            assertThatThrownBy(() -> fence.runTransaction(holder(1), connection -> {
                        try (connection) {
                            deposit(connection);
                        }
                        throw own;
                    }))
                    .isSameAs(own);
            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void writesNothingIfTheResultIsLazy() throws Exception {
            assertThatThrownBy(() -> fence.transaction(holder(1), connection -> Stream.of(deposit(connection))))
                    .isInstanceOf(IllegalStateException.class)
                    .hasMessageContaining("has not committed");
            assertThat(balance()).isEqualTo(100);
        }

        @Test
        void lendsTheDriversInterfacesUntilTheWorkEnds() throws Exception {
            try (Connection own = db.connect()) {
                SqlFence unpooled = startingWith(new HikariDataSource() {
                    @Override
                    public Connection getConnection() {
                        return own;
                    }
                });

                ResultSet kept = unpooled.transaction(holder(1), connection -> {
                    assertThat(connection instanceof PGConnection).isEqualTo(db.isPostgres());
                    Statement statement = connection.createStatement();
                    ResultSet rows = statement.executeQuery("SELECT 1");
                    assertThat(rows.getStatement()).isEqualTo(statement);
                    return rows;
                });

                assertThatThrownBy(kept::next).isInstanceOf(UsageException.class);
                assertThat(kept.isClosed()).isTrue();
                kept.close();
            }
        }

        @Test
        void isUncertainIfTheWorkEndsTheTransaction() {
            List<CheckedFunction<Connection, Long, SQLException>> works = List.of(
                    connection -> {
                        execute(connection, "ROLLBACK");
                        return 0L;
                    },
                    connection -> {
                        driversOwn(connection).setAutoCommit(true);
                        return 0L;
                    },
                    connection -> {
                        execute(connection, "COMMIT");
                        throw new IllegalStateException();
                    },
                    connection -> {
                        execute(connection, "COMMIT");
                        throw new StackOverflowError();
                    });

            long token = 0;
            for (CheckedFunction<Connection, Long, SQLException> work : works) {
                List<TokenHolder> holders = asSecond(++token);
                assertThatThrownBy(() -> fence.transaction(holders, work)).isInstanceOf(UncertainException.class);
                // The pool hands the same connection to this thread again.
                assertThatThrownBy(() -> db.execute("DELETE FROM accounts WHERE id = " + id))
                        .hasMessageContaining("it needs the lock");
            }
        }

        @Test
        void givesTheConnectionBackAsItWasFound() throws Exception {
            for (boolean autoCommit : List.of(true, false)) {
                try (Connection connection = db.connect()) {
                    connection.setAutoCommit(autoCommit);
                    SqlFence unpooled = SqlFence.of(Database.sourceOf(connection, "close", () -> {}));
                    TokenHolder holder = unpooled.nextToken(name);
                    assertThat(connection.getAutoCommit()).isEqualTo(autoCommit);

                    unpooled.transaction(holder, this::deposit);
                    assertThat(connection.getAutoCommit()).isEqualTo(autoCommit);

                    assertThatThrownBy(() -> unpooled.transaction(holder(1), this::deposit))
                            .isInstanceOf(StaleException.class);
                    assertThat(connection.getAutoCommit()).isEqualTo(autoCommit);
                    execute(connection, "DELETE FROM accounts WHERE id = 0"); // no aborted or read-only transaction
                }
            }
        }

        @Test
        void isUncertainIfTheConnectionBreaksAtTheCommit() throws Exception {
            try (Connection connection = db.connect()) {
                SqlFence breaking = SqlFence.of(Database.sourceOf(connection, "commit", () -> {
                    connection.commit();
                    connection.abort(Runnable::run);
                    execute(connection, "SELECT 1"); // fails with the driver's own exception
                }));
                assertThatThrownBy(() -> breaking.transaction(holder(1), this::deposit))
                        .isInstanceOf(UncertainException.class);
            }

            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void rollsBackAndRaisesTheFenceAfterAnError() throws Exception {
            assertThatThrownBy(() -> fence.transaction(holder(2), connection -> {
                        deposit(connection);
                        throw new StackOverflowError();
                    }))
                    .isInstanceOf(StackOverflowError.class);

            assertThatThrownBy(() -> fence.transaction(holder(1), this::deposit))
                    .isInstanceOf(StaleException.class);
            assertThat(balance()).isEqualTo(100);
        }

        /** Returns what a driver throws if its connection breaks, and what a proxy around it may throw. */
        static List<Exception> faults() {
            return List.of(
                    new SQLException("connection reset", "08006"),
                    new SQLException("no state"),
                    new IllegalStateException("a bug in a proxy"));
        }

        /** Returns a fence that borrows its first connection from a source, and all others from the pool. */
        SqlFence startingWith(DataSource first) {
            return SqlFence.of(new HikariDataSource() {
                private int borrowed;

                @Override
                public Connection getConnection() throws SQLException {
                    return (borrowed++ == 0 ? first : db.pool).getConnection();
                }
            });
        }

        @Test
        void staysUncertainIfANewerHolderFollowsAFailedCommit() throws Exception {
            for (Exception fault : faults()) {
                try (Connection connection = db.connect()) {
                    SqlFence breaking = startingWith(Database.sourceOf(connection, "commit", () -> {
                        connection.commit();
                        connection.abort(Runnable::run);
                        fence.nextToken(name);
                        throw fault;
                    }));

                    assertThatThrownBy(() -> breaking.transaction(fence.nextToken(name), this::deposit))
                            .isInstanceOf(UncertainException.class)
                            .hasCause(fault);
                }
            }

            assertThat(balance()).isEqualTo(103);
        }

        @Test
        void aFailedRollbackCommitsNothingAndClosesTheConnection() throws Exception {
            for (Exception fault : faults()) {
                try (Connection connection = db.connect()) {
                    SqlFence breaking = startingWith(Database.sourceOf(connection, "rollback", () -> {
                        throw fault;
                    }));
                    var own = new IllegalArgumentException();

                    assertThatThrownBy(() -> breaking.transaction(holder(1), borrowed -> {
                                deposit(borrowed);
                                throw own;
                            }))
                            .isSameAs(own);
                    assertThat(connection.isClosed()).isTrue();
                }
            }

            fence.transaction(holder(1), this::deposit);
            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void aFailureToCloseDoesNotHideACommit() throws Exception {
            try (Connection connection = db.connect()) {
                for (Exception fault : faults()) {
                    startingWith(Database.sourceOf(connection, "close", () -> {
                                throw fault;
                            }))
                            .transaction(holder(1), this::deposit);
                }
            }

            assertThat(balance()).isEqualTo(103);
        }

        @Test
        void closesAConnectionThatFailsBeforeTheWork() throws Exception {
            for (String method : List.of("getAutoCommit", "setAutoCommit", "prepareStatement")) {
                try (Connection connection = db.connect()) {
                    SqlFence breaking = startingWith(Database.sourceOf(connection, method, () -> {
                        throw new IllegalStateException(method);
                    }));

                    assertThatThrownBy(() -> breaking.transaction(holder(1), this::deposit))
                            .hasMessage(method);
                    assertThat(connection.isClosed()).as(method).isTrue();
                }
            }

            fence.transaction(holder(1), this::deposit);
            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void aNewerHolderAfterARollbackDoesNotHideTheFailureOfTheWork() throws Exception {
            var own = new IllegalArgumentException();
            try (Connection connection = db.connect()) {
                SqlFence overtaken = startingWith(
                        Database.sourceOf(connection, "close", () -> fence.transaction(holder(2), this::deposit)));

                assertThatThrownBy(() -> overtaken.transaction(holder(1), borrowed -> {
                            throw own;
                        }))
                        .isSameAs(own);
            }

            assertThat(own.getSuppressed()).singleElement().isInstanceOf(StaleException.class);
        }

        @Test
        void namesTheCureForWrongUse() throws Exception {
            try (Connection connection = db.pool.getConnection()) {
                assertThatThrownBy(() -> Pass.join(connection, "fencelock", List.of(holder(1))))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("begin a transaction");
            }

            assertThatThrownBy(() -> fence.nextToken("Job#run")).isInstanceOf(IllegalArgumentException.class);
            assertThatThrownBy(() -> fence.transaction(List.of(holder(1), holder(2)), this::deposit))
                    .isInstanceOf(IllegalArgumentException.class);

            fence.runTransaction(holder(1_800_000_000_000_000L), connection -> {});
            assertThatThrownBy(() -> fence.nextToken(name))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("from that cluster");
        }

        @Test
        void namesTheCureIfNoFenceIsInstalled() throws Exception {
            try (Database empty = new Database(driver)) {
                SqlFence missing = SqlFence.of(empty.pool);
                assertThatThrownBy(() -> missing.nextToken(name))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("classpath:fencelock/" + driver.dialect);
                assertThatThrownBy(() -> missing.transaction(holder(1), this::deposit))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("fencelock sql " + driver.dialect);
            }
        }
    }

    @Nested
    class Postgres extends Contract {
        Postgres() {
            super(Driver.POSTGRESQL);
        }

        @Test
        void failsIfTheWorkSwallowsAnError() throws Exception {
            assertThatThrownBy(() -> fence.transaction(holder(1), connection -> {
                        deposit(connection);
                        return assertThatThrownBy(() -> execute(connection, "SELECT 1 / 0"));
                    }))
                    .isInstanceOf(SQLException.class)
                    .hasMessageContaining("aborted");
            assertThat(balance()).isEqualTo(100);
        }

        @Test
        void isCertainIfTheCommitIsRefused() throws Exception {
            db.execute("CREATE TABLE deferred (n INT UNIQUE INITIALLY DEFERRED)");
            assertThatThrownBy(() -> fence.transaction(
                            holder(1), connection -> execute(connection, "INSERT INTO deferred VALUES (1), (1)")))
                    .isInstanceOf(SQLException.class)
                    .hasMessageContaining("duplicate key");
        }

        @ParameterizedTest
        @CsvSource({"40001, true", "40P01, true", "P0001, true", "40003, false", "57014, false"})
        void tellsARefusedCommitByItsState(String state, boolean refused) throws Exception {
            try (Connection connection = db.connect()) {
                SqlFence failing = startingWith(Database.sourceOf(connection, "commit", () -> {
                    throw new SQLException("the commit has failed", state);
                }));

                assertThatThrownBy(() -> failing.transaction(holder(1), this::deposit))
                        .isInstanceOf(refused ? SQLException.class : UncertainException.class);
            }
        }

        @Test
        void doesNotCommitAfterTheLockHasEnded() throws Exception {
            try (Fencelock client = Rig.client().build();
                    RenewedLock lock = client.unfenced().lock(Rig.lockName(), Rig.TIMEOUT)) {
                assertThatThrownBy(() -> fence.transaction(List.of(lock, holder(1)), connection -> {
                            lock.close();
                            return deposit(connection);
                        }))
                        .isInstanceOf(StaleException.class);
            }

            assertThat(balance()).isEqualTo(100);
        }

        @Test
        void staysUncertainIfTheLockEndsAfterTheWorkHasCommitted() throws Exception {
            try (Fencelock client = Rig.client().build();
                    RenewedLock lock = client.unfenced().lock(Rig.lockName(), Rig.TIMEOUT)) {
                assertThatThrownBy(() -> fence.runTransaction(lock, connection -> {
                            execute(connection, "COMMIT");
                            lock.close();
                        }))
                        .isInstanceOf(UncertainException.class);
            }
        }

        // MariaDB and MySQL reveal such a commit only after a rollback.
        @Test
        void staysUncertainIfTheRollbackFailsAfterTheWorkHasCommitted() throws Exception {
            for (Exception fault : faults()) {
                try (Connection connection = db.connect()) {
                    SqlFence breaking = startingWith(Database.sourceOf(connection, "rollback", () -> {
                        throw fault;
                    }));

                    assertThatThrownBy(() -> breaking.transaction(fence.nextToken(name), borrowed -> {
                                deposit(borrowed);
                                execute(borrowed, "COMMIT");
                                throw new IllegalArgumentException();
                            }))
                            .isInstanceOf(UncertainException.class);
                }
            }

            assertThat(balance()).isEqualTo(103);
        }

        @Test
        void aHolderThatThrowsDoesNotHideACommit() throws Exception {
            record Faulty(String name, long token) implements TokenHolder {
                @Override
                public void progress() {
                    throw new IllegalStateException("cannot extend the lock");
                }
            }

            fence.transaction(new Faulty(name, 1), this::deposit);

            assertThat(balance()).isEqualTo(101);
        }

        @Test
        void aCommitIsProgressForEachLockInTheOrderOfTheirUtf8() throws Exception {
            record Watched(String name, long token, Consumer<String> onProgress) implements TokenHolder {
                @Override
                public void progress() {
                    onProgress.accept(name);
                }
            }
            List<String> progressed = new ArrayList<>();
            List<Watched> holders = Stream.of("\ud83d\udd12", "z", "\uff21")
                    .map(lock -> new Watched(lock, 1, progressed::add))
                    .toList();

            assertThatThrownBy(() -> fence.transaction(holders, connection -> execute(connection, "SELECT 1 / 0")))
                    .isInstanceOf(SQLException.class);
            assertThat(progressed).isEmpty();

            fence.transaction(holders, connection -> null);
            assertThat(progressed).containsExactly("z", "\uff21", "\ud83d\udd12");
        }

        @Test
        void usesAnotherSchema() throws Exception {
            try (Database other = new Database(Driver.POSTGRESQL)) {
                other.pool.setTransactionIsolation("TRANSACTION_SERIALIZABLE");
                other.install("--schema", "user");
                SqlFence elsewhere = SqlFence.of(other.pool, "user");
                long result = elsewhere.transaction(elsewhere.nextToken(name), c -> execute(c, "SELECT 7"));
                assertThat(result).isEqualTo(7);
            }

            assertThatThrownBy(() -> SqlFence.of(db.pool, "a\"b")).isInstanceOf(IllegalArgumentException.class);
        }

        @Test
        void aRefusalAtTheSecondFenceEndsTheTurnAtBoth() throws Exception {
            fence.transaction(holder(2), this::deposit);

            for (int attempt = 0; attempt < 2; attempt++) {
                assertThatThrownBy(() -> fence.transaction(asSecond(1), this::deposit))
                        .isInstanceOf(StaleException.class);
            }
        }

        @Test
        void closingAPassAgainLeavesTheNextOneItsTurn() throws Exception {
            try (Connection connection = db.pool.getConnection()) {
                connection.setAutoCommit(false);
                Pass earlier = Pass.join(connection, "fencelock", List.of(holder(1)));
                connection.rollback();
                earlier.close();

                try (Pass later = Pass.join(connection, "fencelock", List.of(holder(1)))) {
                    earlier.close();
                    assertThatThrownBy(() -> Pass.join(connection, "fencelock", List.of(holder(1))))
                            .hasMessageContaining("nested");
                }
            }
        }

        @Test
        void givesUpWaitingForATransactionThatWaitsForIt() throws Exception {
            fence.runTransaction(holder(1), connection -> {
                Future<Long> inner = threads.submit(() -> fence.transaction(holder(1), this::deposit));
                assertThatThrownBy(inner::get).hasCauseInstanceOf(UsageException.class);
            });
        }
    }

    @Nested
    class PgBouncer extends Contract {
        PgBouncer() {
            super(Driver.PGBOUNCER);
        }
    }

    /** Tests for both drivers of MariaDB and MySQL. */
    abstract static class MySqlContract extends Contract {
        MySqlContract(Driver driver) {
            super(driver);
        }

        // Besides the pass, the update, the end of the block and COMMIT, two statements turn autocommit off and on.
        // If it is off already, one checks that no transaction is open.
        @ParameterizedTest
        @CsvSource({"true, 6", "false, 5"})
        void sendsFewStatements(boolean autoCommit, long want) throws Exception {
            try (Connection connection = db.connect()) {
                connection.setAutoCommit(autoCommit);
                SqlFence unpooled = SqlFence.of(Database.sourceOf(connection, "close", () -> {}));

                long before = statementsSent(connection);
                unpooled.transaction(holder(1), lent -> {
                    try (var update = lent.prepareStatement("UPDATE accounts SET balance = 0 WHERE id = " + id)) {
                        return update.executeUpdate();
                    }
                });
                assertThat(statementsSent(connection) - before - 1).isEqualTo(want);
            }
        }

        /** Returns the server's count of the client's statements, which includes this query. */
        private static long statementsSent(Connection connection) throws SQLException {
            try (Statement statement = connection.createStatement();
                    ResultSet status = statement.executeQuery("SHOW SESSION STATUS LIKE 'Questions'")) {
                status.next();
                return status.getLong(2);
            }
        }
    }

    @Nested
    class MariaDb extends MySqlContract {
        MariaDb() {
            super(Driver.MARIADB);
        }
    }

    @Nested
    class MySql extends MySqlContract {
        MySql() {
            super(Driver.MYSQL);
        }
    }
}
