package io.github.fencelock.spring;

import static io.github.fencelock.spring.Library.execute;
import static io.github.fencelock.spring.Library.withdrawal;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assertions.assertAll;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import io.github.fencelock.CheckedConsumer;
import io.github.fencelock.Rig;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UncertainException;
import io.github.fencelock.spring.Library.Block;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;

/**
 * Runs the situations of fencing/sqlfence/testdata/outcomes.json, with threads as tasks.
 *
 * <p>Spring binds a transaction to its thread, so a task that called a repository or a JdbcTemplate would not be part of
 * it. A task therefore uses the block's connection, or a statement that the block has built.
 */
class OutcomesTest {
    private static final Path TABLE = Path.of("../../../fencing/sqlfence/testdata/outcomes.json");

    static Stream<Arguments> libraries() {
        return Stream.of("postgresql", "mysql").flatMap(dialect -> {
            Database database = Database.create(dialect).protect();
            database.jdbc().execute("CREATE TABLE gates (id bigint PRIMARY KEY, passed int NOT NULL)");
            database.jdbc().execute("CREATE TABLE notes (id bigint)");
            return Stream.of("SqlFence with HikariCP", "SqlFence with one connection", "JdbcTemplate", "JPA")
                    .map(library -> Arguments.of(library, dialect, database));
        });
    }

    @ParameterizedTest(name = "{0} in {1}")
    @MethodSource("libraries")
    @Execution(ExecutionMode.CONCURRENT)
    void theOutcomeIsTheOneReported(String name, String dialect, Database database) throws Exception {
        var situations = JsonParser.array().from(Files.readString(TABLE));
        assertThat(situations).isNotEmpty();

        try (Library library = Library.open(name, database.url());
                Connection gate = database.source().getConnection();
                Connection observer = database.source().getConnection()) {
            gate.setAutoCommit(false);
            var observed = new Database(dialect, database.url(), () -> new SingleConnectionDataSource(observer, true));
            Stream<Executable> trials = situations.stream()
                    .map(JsonObject.class::cast)
                    .map(situation -> new Trial(library, observed, gate, situation)::play);
            assertAll(name + " in " + dialect, trials);
        }
    }

    /** One situation with one library. A slow statement waits for a row that the connection {@code gate} has locked. */
    private static final class Trial {
        private static final String FAILING = "DELETE FROM no_such_table";

        private final Library library;
        private final Database database;
        private final Connection gate;
        private final JsonObject situation;

        private final RuntimeException declined = new IllegalStateException("declined");
        private final List<FutureTask<?>> tasks = new ArrayList<>();
        private CountDownLatch late; // opens in the next holder's transaction
        private long id;

        Trial(Library library, Database database, Connection gate, JsonObject situation) {
            this.library = library;
            this.database = database;
            this.gate = gate;
            this.situation = situation;
        }

        void play() throws Exception {
            switch (situation.getString("name")) {
                case "commit" -> check(this::withdraw);
                case "failure" -> assertThat(check(failing(this::withdraw))).isSameAs(declined);
                case "awaited-siblings" ->
                    check(db -> {
                        var first = start(() -> execute(db, withdrawal(id)));
                        var second = start(() -> execute(db, withdrawal(id)));
                        first.get();
                        second.get();
                    });
                case "unrelated-task" -> {
                    Block block = db -> {
                        withdraw(db);
                        startLate(() -> "finished");
                    };
                    for (Block variant : List.of(block, failing(block))) {
                        check(variant);
                        assertThat(tasks.get(0).get()).isEqualTo("finished");
                    }
                }
                case "caught-failure" ->
                    check(db -> {
                        withdraw(db);
                        assertThat(catchThrowable(library.prepare(db, FAILING)::call))
                                .isNotNull();
                    });
                case "unawaited-failure" ->
                    check(db -> {
                        withdraw(db);
                        // It waits for the gate's transaction, and then violates the constraint.
                        startSlow(() -> execute(db, "UPDATE gates SET passed = NULLIF(passed, 1) WHERE id = " + id));
                        gate.commit();
                    });
                case "statement-in-flight" ->
                    check(failing(db -> {
                        CountDownLatch signal = late;
                        startSlow(() -> {
                            execute(db, slow());
                            // A statement that races with Spring's rollback has no fixed outcome, as limits.md says.
                            if (library instanceof Library.Spring) {
                                signal.await();
                            }
                            return execute(db, withdrawal(id));
                        });
                        gate.rollback();
                    }));
                case "sibling-after-failure" -> check(failing(db -> startLate(() -> execute(db, withdrawal(id)))));
                case "sibling-after-success" ->
                    check(db -> {
                        withdraw(db);
                        startLate(() -> execute(db, withdrawal(id)));
                    });
                case "sibling-in-no-transaction" -> {
                    Block block = failing(db -> startLate(() -> execute(db, "INSERT INTO notes VALUES (" + id + ")")));
                    checkCall(holder -> {
                        try {
                            library.transaction(holder, block);
                        } finally {
                            finishTasks();
                        }
                    });
                    assertThat(database.jdbc().queryForList("SELECT * FROM notes WHERE id = ?", id))
                            .as("the late write")
                            .isEmpty();
                }
                case "statement-built-earlier" -> check(failing(db -> startLate(library.prepare(db, withdrawal(id)))));
                case "nested-rollback" ->
                    check(db -> {
                        withdraw(db);
                        assertThat(catchThrowable(() -> library.nest(db, failing(this::withdraw))))
                                .isSameAs(declined);
                    });
                case "nested-after-failure" ->
                    check(failing(db -> {
                        Savepoint nested = start(db::setSavepoint).get();
                        startLate(() -> {
                            execute(db, withdrawal(id));
                            db.releaseSavepoint(nested);
                            return null;
                        });
                    }));
                case "nested-left-open" -> {
                    Block block = db -> {
                        withdraw(db);
                        library.beginNested(db);
                    };
                    check(block);
                    check(failing(block));
                }
                case "rollback-by-block" ->
                    check(db -> {
                        withdraw(db);
                        library.rollBack(db);
                    });
                case "transaction-timeout" -> {
                    // JDBC has no timeout for a transaction, and Spring has none by default.
                    if (library instanceof Library.Spring spring) {
                        Block block = db -> {
                            withdraw(db);
                            long deadline = System.nanoTime() + SECONDS.toNanos(1);
                            Rig.await("the timeout has ended", () -> System.nanoTime() > deadline);
                            withdraw(db);
                        };
                        assertThat(checkCall(holder -> spring.transactionWithinASecond(holder, block)))
                                .as("the error of a timeout that the user has set")
                                .isNotNull();
                    }
                }
                case "statement-timeout" ->
                    check(db -> {
                        withdraw(db);
                        execute(gate, slow());
                        try (Statement statement = db.createStatement()) {
                            statement.setQueryTimeout(1);
                            statement.execute(slow());
                        }
                    });
                // The drivers ignore an interrupt during a statement, so a caller that wants to end one cancels it too.
                case "cancellation" ->
                    check(db -> {
                        withdraw(db);
                        execute(gate, slow());
                        Thread caller = Thread.currentThread();
                        try (Statement statement = db.createStatement()) {
                            start(() -> {
                                awaitSlow();
                                caller.interrupt();
                                statement.cancel();
                                return null;
                            });
                            statement.execute(slow());
                        }
                    });
                default -> throw new AssertionError("unknown situation " + situation.getString("name"));
            }
        }

        private void withdraw(Connection db) throws Exception {
            library.withdraw(db, id);
        }

        private Block failing(Block block) {
            return db -> {
                block.run(db);
                throw declined;
            };
        }

        private String slow() {
            return "UPDATE gates SET passed = 1 WHERE id = " + id;
        }

        private <T> FutureTask<T> start(Callable<T> work) {
            var task = new FutureTask<>(work);
            tasks.add(task);
            new Thread(task).start();
            return task;
        }

        private void startLate(Callable<?> work) {
            CountDownLatch signal = late;
            start(() -> {
                signal.await();
                return work.call();
            });
        }

        /** Closes the gate, and starts a task whose first statement waits there. */
        private void startSlow(Callable<?> work) throws Exception {
            execute(gate, slow());
            start(work);
            awaitSlow();
        }

        private void awaitSlow() throws Exception {
            String waiting = database.dialect().equals("postgresql")
                    ? "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE ?"
                    : "SELECT 1 FROM information_schema.processlist WHERE info LIKE ?";
            Rig.await(
                    "a statement waits at the gate",
                    () -> !database.jdbc()
                            .queryForList(waiting, "UPDATE gates %" + id)
                            .isEmpty());
        }

        private void finishTasks() throws InterruptedException {
            late.countDown();
            for (FutureTask<?> task : tasks) {
                try {
                    task.get();
                } catch (ExecutionException e) {
                    // Most late statements are refused.
                }
            }
        }

        /** Runs a block. An error that it has not meant to cause must not pass for an allowed failure. */
        private Throwable check(Block block) throws Exception {
            return checkCall(holder -> library.transaction(holder, db -> {
                try {
                    block.run(db);
                } catch (Exception e) {
                    boolean canceled = e instanceof SQLTimeoutException
                            || e instanceof SQLException sql
                                    && List.of("57014", "70100").contains(sql.getSQLState());
                    if (e != declined && !canceled) {
                        throw new AssertionError("the block has failed", e);
                    }
                    throw e;
                }
            }));
        }

        /** Makes a call on a new account, compares its outcome with the table, and returns its error or null. */
        private Throwable checkCall(CheckedConsumer<TokenHolder, Exception> call) throws Exception {
            id = database.openAccount();
            execute(gate, "INSERT INTO gates VALUES (" + id + ", 0)");
            gate.commit();
            late = new CountDownLatch(1);
            tasks.clear();

            Throwable failure = catchThrowable(() -> call.accept(TokenHolder.of("accounts/" + id, 1)));
            Thread.interrupted();
            gate.rollback();
            library.transaction(TokenHolder.of("accounts/" + id, 2), db -> finishTasks());

            if (failure instanceof Error || failure instanceof UncertainException) {
                throw new AssertionError(situation.getString("name"), failure);
            }
            var outcome = Map.of("report", failure == null ? "success" : "failure", "balance", database.balance(id));
            assertThat(situation.getArray("allowed"))
                    .as("%s, which has ended with %s", situation.getString("name"), failure)
                    .contains(outcome);
            return failure;
        }
    }
}
