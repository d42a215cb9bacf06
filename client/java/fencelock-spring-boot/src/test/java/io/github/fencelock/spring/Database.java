package io.github.fencelock.spring;

import io.github.fencelock.Rig;
import java.io.IOException;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.boot.json.JsonParserFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** A new database in the rig. Its own connections bypass the application under test. */
record Database(String dialect, String url, Supplier<DataSource> sources) {
    Database(String dialect, String url) {
        this(dialect, url, () -> new DriverManagerDataSource(url));
    }

    /** Creates a database in "postgresql" or "mysql" that has the table accounts, but no fence. */
    static Database create(String dialect) {
        var database = new Database(dialect, Rig.newDatabase(dialect));
        database.jdbc().execute("CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL)");
        return database;
    }

    /** Installs the fence, and protects the balances. */
    Database protect() {
        String command = "sql " + dialect + " --protect accounts --guard accounts/ --column id --only balance -o json";
        try (var connection = source().getConnection();
                var statement = connection.createStatement()) {
            var output = JsonParserFactory.getJsonParser().parseMap(Rig.command(command.split(" ")));
            for (Object sql : (List<?>) output.get("statements")) {
                statement.execute((String) sql);
            }
        } catch (IOException | InterruptedException | SQLException e) {
            throw new AssertionError("install the fence", e);
        }
        return this;
    }

    /** Returns the ID of an account that has no row. It is random, because all tests share the cluster. */
    static long newId() {
        return ThreadLocalRandom.current().nextLong(1, Long.MAX_VALUE);
    }

    /** Creates an empty account unless it exists, on a connection that commits at once. */
    void createIfMissing(long id) {
        jdbc().update(upsert(), id);
    }

    String upsert() {
        return "INSERT INTO accounts VALUES (?, 0) "
                + (dialect.equals("mysql") ? "ON DUPLICATE KEY UPDATE id = id" : "ON CONFLICT DO NOTHING");
    }

    /** Opens an account with a balance of 100. */
    long openAccount() {
        long id = newId();
        jdbc().update("INSERT INTO accounts VALUES (?, 100)", id);
        return id;
    }

    String fenceTable() {
        return dialect.equals("mysql") ? "fencelock_fence" : "fencelock.fence";
    }

    int balance(long id) {
        return jdbc().queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id);
    }

    DataSource source() {
        return sources.get();
    }

    JdbcTemplate jdbc() {
        return new JdbcTemplate(source());
    }
}
