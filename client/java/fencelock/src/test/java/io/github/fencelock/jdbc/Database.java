package io.github.fencelock.jdbc;

import com.zaxxer.hikari.HikariDataSource;
import io.github.fencelock.Rig;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Map;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.function.Executable;

/** A new, empty database of the rig, with a pool. */
final class Database implements AutoCloseable {
    /** A driver, and the way to its server. The rig's one server is either MariaDB or MySQL. */
    enum Driver {
        POSTGRESQL("postgresql", "url", "postgresql"),
        PGBOUNCER("postgresql", "pgbouncer", "postgresql"),
        MARIADB("mysql", "url", "mariadb"),
        MYSQL("mysql", "url", "mysql");

        final String dialect;
        private final String field;
        private final String scheme;

        Driver(String dialect, String field, String scheme) {
            this.dialect = dialect;
            this.field = field;
            this.scheme = scheme;
        }
    }

    final HikariDataSource pool = new HikariDataSource();
    final Driver driver;

    Database(Driver driver) {
        URI url =
                URI.create(Rig.control("/databases/" + driver.dialect, Map.of()).getString(driver.field));
        String options = switch (driver) {
            case PGBOUNCER -> "&prepareThreshold=0";
            case MARIADB -> "&sslMode=disable"; // the rig's server has no TLS
            case POSTGRESQL, MYSQL -> "";
        };
        pool.setJdbcUrl("jdbc:%s://%s:%d%s?user=%s%s"
                .formatted(driver.scheme, url.getHost(), url.getPort(), url.getPath(), url.getUserInfo(), options));
        pool.setMinimumIdle(0);
        pool.setMaximumPoolSize(4);
        this.driver = driver;
    }

    boolean isPostgres() {
        return driver.dialect.equals("postgresql");
    }

    /** Returns a connection that is not the pool's. */
    Connection connect() throws SQLException {
        return DriverManager.getConnection(pool.getJdbcUrl());
    }

    /** Creates the table accounts, whose row 42 has the balance 100. */
    void createAccounts() throws SQLException {
        execute("CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)");
        execute("INSERT INTO accounts VALUES (42, 100)");
    }

    /** Returns the output of "fencelock sql" with these flags. */
    String fenceSql(String... flags) throws IOException, InterruptedException {
        return Rig.command(Stream.concat(Stream.of("sql", driver.dialect), Stream.of(flags))
                .toArray(String[]::new));
    }

    void install(String... flags) throws IOException, InterruptedException, SQLException {
        String script = fenceSql(flags);
        for (String statement : isPostgres() ? new String[] {script} : script.split("\\$\\$")) {
            if (!statement.contains("DELIMITER")) {
                execute(statement);
            }
        }
    }

    /** Runs a statement without the fence. */
    long execute(String sql) throws SQLException {
        try (Connection connection = pool.getConnection()) {
            return execute(connection, sql);
        }
    }

    /** Returns the number that a query selects, or 0. */
    static long execute(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            if (!statement.execute(sql) || !sql.startsWith("SELECT")) {
                return 0;
            }
            ResultSet rows = statement.getResultSet();
            return rows.next() ? rows.getLong(1) : 0;
        }
    }

    /** Returns a source of a single connection, whose methods that match a pattern run the given step instead. */
    static DataSource sourceOf(Connection connection, String replaced, Executable step) {
        InvocationHandler handler = (proxy, method, arguments) -> {
            if (method.getName().matches(replaced)) {
                step.execute();
                return null;
            }
            try {
                return method.invoke(connection, arguments);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        };

        return new HikariDataSource() {
            @Override
            public Connection getConnection() {
                Class<?>[] types = {Connection.class};
                return (Connection) Proxy.newProxyInstance(Database.class.getClassLoader(), types, handler);
            }
        };
    }

    @Override
    public void close() {
        pool.close();
    }
}
