package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.jdbc.SqlFence;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.postgresql.ds.PGSimpleDataSource;

/** Runs the code of docs/guides/java.md, except for the leader, which TestLeaders in test/integration/clients runs. */
class GuideTest {
    private static final String FILES = "src/test/resources/guide/";

    @Test
    void pageShowsWholeFiles() throws Exception {
        String page = Files.readString(Path.of("../../../docs/guides/java.md"));
        String shared = Files.readString(Path.of("../../../docs/guides/libraries.md"));
        assertThat(shared).contains("```sh\n" + Files.readString(Path.of(FILES, "protect.sh")) + "```");
        assertThat(page).contains("```java\n" + Files.readString(Path.of(FILES, "Bank.java")) + "```");
        assertThat(page).contains("```java\n" + Files.readString(Path.of(FILES, "Deposit.java")) + "```");
        assertThat(page).contains("```xml\n" + Files.readString(Path.of(FILES, "pom.xml")) + "```");
    }

    @Test
    void pomNamesTheTestedVersions() throws Exception {
        String own = Files.readString(Path.of("pom.xml")).replace("fencelock-parent", "fencelock");
        var dependencies = Pattern.compile("(?s)<dependency>(.*?)</dependency>")
                .matcher(Files.readString(Path.of(FILES, "pom.xml")))
                .results();
        assertThat(dependencies)
                .hasSize(2)
                .allSatisfy(dependency -> assertThat(own).containsIgnoringWhitespaces(dependency.group(1)));
    }

    @Test
    void depositAddsToTheBalance() throws Exception {
        try (Fencelock locks = Rig.client().build()) {
            locks.runWithLock("wallets/42", Rig.TIMEOUT, lock -> lock.records().put("balance", "10".getBytes(UTF_8)));
        }

        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        String output =
                Rig.runInGuide("jdbc:", java, "-cp", System.getProperty("java.class.path"), FILES + "Deposit.java");
        assertThat(output).contains("the balance is 20");
    }

    @Test
    void staleWriteIsRefused() throws Exception {
        String url = Rig.newDatabase("postgresql");
        Rig.runInGuide(url, "sh", "-e", FILES + "protect.sh");

        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        String output = Rig.runInGuide(url, java, "-cp", System.getProperty("java.class.path"), FILES + "Bank.java");
        String shown = Files.readString(Path.of("../../../docs/guides/java.md")).split("```text\n|…")[1];
        assertThat(output).containsPattern(shown.replaceAll("\\d{9,}", "\\\\d+"));
        assertThat(balance(url, 42)).isEqualTo(500);
    }

    @Test
    void transferChangesBothAccounts() throws Exception {
        String url = Rig.newDatabase("postgresql");
        Rig.runInGuide(url, "sh", "-e", FILES + "protect.sh");
        var source = new PGSimpleDataSource();
        source.setUrl(url);

        try (Fencelock locks = Rig.client().build();
                Connection db = source.getConnection()) {
            db.createStatement().execute("INSERT INTO accounts VALUES (7, 0)");
            transfer(locks, SqlFence.of(source), 42, 7, 10);
        }

        assertThat(List.of(balance(url, 42), balance(url, 7))).containsExactly(90, 10);
    }

    static void transfer(Fencelock locks, SqlFence fence, long from, long to, int amount)
            throws SQLException, InterruptedException {
        List<String> names = List.of("accounts/" + from, "accounts/" + to);
        locks.runWithLocks(names, Duration.ofSeconds(30), held -> {
            fence.runTransaction(held, db -> {
                add(db, from, -amount);
                add(db, to, amount);
            });
        });
    }

    static void add(Connection db, long id, int amount) throws SQLException {
        try (var update = db.prepareStatement("UPDATE accounts SET balance = balance + ? WHERE id = ?")) {
            update.setInt(1, amount);
            update.setLong(2, id);
            if (update.executeUpdate() != 1) {
                throw new SQLException("there is no account " + id);
            }
        }
    }

    private static int balance(String url, long id) throws SQLException {
        try (var connection = DriverManager.getConnection(url);
                var rows = connection.createStatement().executeQuery("SELECT balance FROM accounts WHERE id = " + id)) {
            rows.next();
            return rows.getInt(1);
        }
    }
}
