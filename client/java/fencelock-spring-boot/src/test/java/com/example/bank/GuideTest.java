package com.example.bank;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.TimedHold;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.spring.TransactionFence;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.test.context.TestPropertySource;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.method.annotation.ExceptionHandlerMethodResolver;

/** Runs the code of docs/guides/spring.md. TestHowTosShowTestedCode in test/rules checks that the page quotes it. */
@SpringBootTest(webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT)
@TestPropertySource("classpath:guide/application.properties")
class GuideTest {
    @Autowired
    Fencelock locks;

    @DynamicPropertySource
    static void protectTheTable(DynamicPropertyRegistry properties) throws Exception {
        String url = Rig.newDatabase("postgresql");
        Rig.runInGuide(url, "sh", "-e", "../fencelock/src/test/resources/guide/protect.sh");
        properties.add("DATABASE_URL", () -> url.substring("jdbc:".length()));
        properties.add("fencelock.endpoints", () -> Rig.variable("FENCELOCK_HTTP"));
    }

    @Test
    void pomNamesTheTestedVersions() throws Exception {
        String parent = Files.readString(Path.of("../pom.xml"));
        assertThat(Files.readString(Path.of("src/test/resources/guide/pom.xml")))
                .containsIgnoringWhitespaces("fencelock-spring-boot</artifactId><version>" + first(parent, "version"))
                .containsIgnoringWhitespaces("parent</artifactId><version>" + first(parent, "spring-boot4.version"));
    }

    /** Returns the text of the first element with this name. */
    private static String first(String xml, String name) {
        return xml.split("</?" + name + ">")[1];
    }

    @Test
    void withdrawals(@Value("${local.server.port}") int port) {
        String url = "http://127.0.0.1:" + port + "/accounts/42/withdraw/10";
        assertThat(Rig.http("POST", url, Map.of())).isEqualTo(90);
        assertThat(Rig.http("POST", url, Map.of())).isEqualTo(80);
    }

    @Test
    void holdPassesTheFence(
            @Autowired TransactionFence fence,
            @Autowired TransactionTemplate transactions,
            @Autowired JdbcTemplate jdbc)
            throws Exception {
        long id = System.currentTimeMillis();
        jdbc.update("INSERT INTO accounts VALUES (?, 100)", id);
        String payInterest = "UPDATE accounts SET balance = balance + 1 WHERE id = ?";

        for (int i = 0; i < 2; i++) {
            Optional<TimedHold> hold = locks.unfenced().tryHold("accounts/" + id, Duration.ofMinutes(10));
            if (hold.isPresent()) {
                fence.run(hold.get(), holder -> transactions.execute(status -> jdbc.update(payInterest, id)));
            }
        }

        assertThat(jdbc.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id))
                .isEqualTo(101);
    }

    @Test
    void workThatIsCutShortDoesNotReachTheHandler() throws Exception {
        Throwable cutShort = catchThrowable(() -> locks.runWithLock(Rig.lockName(), Rig.TIMEOUT, outer -> {
            locks.runWithLock(Rig.lockName(), Rig.TIMEOUT, Rig::breakLock);
        }));

        var handlers = new ExceptionHandlerMethodResolver(Class.forName("com.example.bank.AccountController"));
        assertThat(handlers.resolveMethodByThrowable(cutShort)).isNull();
        assertThat(handlers.resolveMethodByThrowable(cutShort.getSuppressed()[0]))
                .isNotNull();
    }

    @Test
    void aCommittedWithdrawalSucceedsAlthoughItsLockIsLost(
            @Value("${local.server.port}") int port,
            @Autowired JdbcTemplate jdbc,
            @Autowired JpaTransactionManager manager) {
        long id = System.nanoTime();
        String name = "accounts/" + id;
        jdbc.update("INSERT INTO accounts VALUES (?, 100)", id);

        var breaker = new TransactionExecutionListener() {
            @Override
            public void afterCommit(TransactionExecution transaction, Throwable failure) {
                if (transaction.getTransactionName().endsWith("withdraw")) {
                    String token = "SELECT token FROM fencelock.fence WHERE guard = ?";
                    Rig.breakLock(TokenHolder.of(name, jdbc.queryForObject(token, Long.class, name)));
                }
            }
        };

        manager.addListener(breaker);
        try {
            String url = "http://127.0.0.1:" + port + "/" + name + "/withdraw/10";
            assertThat(Rig.http("POST", url, Map.of())).isNull();
        } finally {
            manager.getTransactionExecutionListeners().remove(breaker);
        }

        assertThat(jdbc.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id))
                .isEqualTo(90);
    }
}
