package com.example.bank;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Hold;
import io.github.fencelock.Holder;
import io.github.fencelock.LockOptions;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.jdbc.SqlFence;
import io.github.fencelock.spring.TransactionFence;
import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs the code of docs/java.md. TestHowTosShowTestedCode in test/rules checks that the page quotes it. */
@SpringBootTest(webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT)
class GuideTest {
    @Autowired
    Fencelock locks;

    @DynamicPropertySource
    static void protectTheTable(DynamicPropertyRegistry properties) throws Exception {
        String url = Rig.control("/databases/postgresql", Map.of()).getString("url");
        var shell = new ProcessBuilder("sh", "-e", "src/test/resources/guide/protect.sh").redirectErrorStream(true);
        Path bin = Path.of(Rig.variable("FENCELOCK_BIN")).getParent();
        shell.environment().put("PATH", bin + File.pathSeparator + Rig.variable("PATH"));
        shell.environment().put("DATABASE_URL", url);
        Process process = shell.start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        assertThat(process.waitFor()).as(output).isZero();
        properties.add("spring.datasource.url", () -> Rig.jdbcUrl(url));
    }

    @Test
    void dependency() throws Exception {
        String version = Files.readAllLines(Path.of("pom.xml")).stream()
                .filter(line -> line.contains("<version>"))
                .findFirst()
                .orElseThrow();
        assertThat(Files.readString(Path.of("src/test/resources/guide/dependency.xml")))
                .containsIgnoringWhitespaces(
                        "<groupId>io.github.fencelock</groupId><artifactId>fencelock-spring-boot</artifactId>"
                                + version);
    }

    @Test
    void withdrawals(@Value("${local.server.port}") int port, @Autowired DataSource dataSource) throws Exception {
        String url = "http://127.0.0.1:" + port + "/accounts/42/withdraw/10";
        assertThat(Rig.http("POST", url, Map.of())).isEqualTo(90);
        withPlainJdbc(dataSource);
        assertThat(Rig.http("POST", url, Map.of())).isEqualTo(70);
    }

    private static void withPlainJdbc(DataSource dataSource) throws Exception {
        SqlFence fence = SqlFence.of(dataSource);
        try (Fencelock locks = Fencelock.fromEnvironment().build()) {
            locks.withLock("accounts/42", Duration.ofSeconds(30), lock -> {
                return fence.transaction(lock, connection -> {
                    try (var statement = connection.createStatement()) {
                        return statement.executeUpdate("UPDATE accounts SET balance = balance - 10 WHERE id = 42");
                    }
                });
            });
        }
    }

    @Test
    void hold(
            @Autowired TransactionFence fence,
            @Autowired TransactionTemplate transactions,
            @Autowired JdbcTemplate jdbc)
            throws Exception {
        long id = System.currentTimeMillis();
        jdbc.update("INSERT INTO accounts VALUES (?, 100)", id);
        String payInterest = "UPDATE accounts SET balance = balance + 1 WHERE id = ?";
        for (int i = 0; i < 2; i++) {
            Optional<Hold> hold = locks.tryHold("accounts/" + id, Duration.ofMinutes(10));
            if (hold.isPresent()) {
                fence.run(hold.get(), holder -> transactions.execute(status -> jdbc.update(payInterest, id)));
            }
        }
        assertThat(jdbc.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id))
                .isEqualTo(101);
    }

    @Test
    void staleWrite(
            @Autowired TransactionFence fence,
            @Autowired TransactionTemplate transactions,
            @Autowired JdbcTemplate jdbc) {
        jdbc.update("INSERT INTO accounts VALUES (7, 100)");
        TransactionCallback<Integer> withdrawal =
                status -> jdbc.update("UPDATE accounts SET balance = 90 WHERE id = 7");
        Holder stale = fence.nextToken("accounts/7");
        fence.nextToken("accounts/7");
        assertThrows(StaleException.class, () -> fence.run(stale, holder -> transactions.execute(withdrawal)));

        transactions.executeWithoutResult(status -> {
            jdbc.execute("SELECT fencelock.bypass()"); // lets PostgreSQL clean up without locks
            jdbc.update("DELETE FROM accounts WHERE id = 7");
        });
    }

    @Test
    void limits() throws Exception {
        List<String> batches = List.of("first", "second");
        List<String> uploaded = new ArrayList<>();
        Consumer<String> uploader = uploaded::add;
        var options = LockOptions.waitAtMost(Duration.ofSeconds(30)).withMaxSilence(Duration.ofMinutes(1));
        locks.withLock("exports/orders", options, lock -> {
            for (String batch : batches) {
                uploader.accept(batch);
                lock.progress();
            }
            return null;
        });
        assertThat(uploaded).isEqualTo(batches);
    }

    @Test
    void records() throws Exception {
        try (var lock = locks.lock("imports/prices", Duration.ofSeconds(30))) {
            lock.records().put("cursor", "page-7".getBytes(UTF_8));
        }
        try (var lock = locks.lock("imports/prices", Duration.ofSeconds(30))) {
            assertThat(lock.records().get("cursor").orElseThrow())
                    .asString(UTF_8)
                    .isEqualTo("page-7");
        }
    }
}
