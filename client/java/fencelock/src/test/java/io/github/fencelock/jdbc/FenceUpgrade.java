package io.github.fencelock.jdbc;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.Pass;
import io.github.fencelock.jdbc.Database.Driver;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import liquibase.Liquibase;
import liquibase.database.jvm.JdbcConnection;
import liquibase.resource.ClassLoaderResourceAccessor;
import liquibase.resource.DirectoryResourceAccessor;
import liquibase.resource.ResourceAccessor;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/**
 * Flyway and Liquibase take a database from the files of a jar with version 1 of the fence to those of this jar.
 *
 * <p>TestJavaMigratesTheFence in test/integration/clients takes that jar's resources from Git, and runs this class.
 * Its name does not end with Test, so Maven leaves it out of other runs.
 */
@Execution(ExecutionMode.SAME_THREAD) // Liquibase has global state
class FenceUpgrade {
    private static final String OLD_RESOURCES = "TEST_OLD_RESOURCES";

    private static final String WITHDRAW = "UPDATE accounts SET balance = balance - 10";

    @BeforeAll
    static void keepLiquibaseOffline() {
        System.setProperty("liquibase.analytics.enabled", "false");
    }

    @ParameterizedTest
    @EnumSource(names = {"POSTGRESQL", "MARIADB", "MYSQL"})
    void flyway(Driver driver) throws Throwable {
        try (Database db = new Database(driver)) {
            String location = "fencelock/" + driver.dialect;
            migrate(db, "filesystem:" + Path.of(Rig.variable(OLD_RESOURCES), location));
            assertUpgrades(db, () -> migrate(db, "classpath:" + location));
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"POSTGRESQL", "MARIADB", "MYSQL"})
    void liquibase(Driver driver) throws Throwable {
        try (Database db = new Database(driver)) {
            update(db, new DirectoryResourceAccessor(Path.of(Rig.variable(OLD_RESOURCES))));
            assertUpgrades(db, () -> update(db, new ClassLoaderResourceAccessor()));
        }
    }

    private static void migrate(Database db, String location) {
        Flyway.configure().dataSource(db.pool).locations(location).load().migrate();
    }

    private static void update(Database db, ResourceAccessor resources) throws Exception {
        String changelog = "fencelock/" + db.driver.dialect + "/changelog.xml";
        try (Liquibase liquibase = new Liquibase(changelog, resources, new JdbcConnection(db.connect()))) {
            liquibase.update();
        }
    }

    /** One holder writes before and after the upgrade, with its receipts. Its predecessor stays stale. */
    private static void assertUpgrades(Database db, Executable upgrade) throws Throwable {
        db.createAccounts();
        SqlFence fence = SqlFence.of(db.pool);
        String name = Rig.lockName();
        TokenHolder holder = TokenHolder.of(name, 2);
        fence.transaction(holder, connection -> Database.execute(connection, WITHDRAW));

        assertThatThrownBy(() -> announce(db, TokenHolder.of(name, 3)))
                .isInstanceOf(UsageException.class)
                .hasMessageContainingAll("an old one", "fencelock sql " + db.driver.dialect);

        upgrade.execute();

        assertThatThrownBy(() -> announce(db, TokenHolder.of(name, 1))).isInstanceOf(StaleException.class);
        fence.transaction(holder, connection -> Database.execute(connection, WITHDRAW));
        assertThat(db.execute("SELECT balance FROM accounts")).isEqualTo(80);

        announce(db, TokenHolder.of(name, 3));
        assertThatThrownBy(() -> fence.runTransaction(holder, connection -> {})).isInstanceOf(StaleException.class);
    }

    /** Does what a lock in Spring begins with. */
    private static void announce(Database db, TokenHolder holder) throws SQLException {
        try (Connection connection = db.connect()) {
            connection.setAutoCommit(false);
            try (var _ = Pass.announce(connection, "fencelock", List.of(holder))) {
                connection.commit();
            }
        }
    }
}
