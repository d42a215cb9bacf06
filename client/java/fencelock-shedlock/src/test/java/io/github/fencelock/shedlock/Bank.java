package io.github.fencelock.shedlock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.Rig;
import io.github.fencelock.spring.TransactionFence;
import java.io.File;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;

/** A Boot application with JPA, on a new database in PostgreSQL. */
final class Bank implements AutoCloseable {
    static final Runnable NO_PAUSE = () -> {};

    final Teller teller;
    final JdbcTemplate jdbc;
    final TransactionFence fence;

    private final String url = Rig.control("/databases/postgresql", Map.of()).getString("url");
    private final ConfigurableApplicationContext context;

    @Configuration
    @EnableAutoConfiguration
    static class Application {
        @Bean
        @Primary
        Teller teller() {
            return new Teller();
        }
    }

    /** Starts the application with a configuration of ShedLock. It has a cluster only if the arguments name one. */
    Bank(Class<?> locking, String... arguments) {
        shell("sh install.sh && psql -v ON_ERROR_STOP=1 -f tables.sql \"$DATABASE_URL\"");
        context = new SpringApplicationBuilder(Application.class, locking)
                .web(WebApplicationType.NONE)
                .properties("spring.datasource.url=" + Rig.jdbcUrl(url))
                .run(arguments.length > 0 ? arguments : new String[] {"--FENCELOCK_HTTP="});

        teller = bean(Teller.class);
        jdbc = bean(JdbcTemplate.class);
        fence = bean(TransactionFence.class);
    }

    <T> T bean(Class<T> type) {
        return context.getBean(type);
    }

    /** Opens an account with a balance of 100. Its ID is random, because all tests share the cluster and Redis. */
    long openAccount() {
        long id = ThreadLocalRandom.current().nextLong(1000, Long.MAX_VALUE);
        jdbc.update("INSERT INTO accounts VALUES (?, 100)", id);
        return id;
    }

    int balance(long id) {
        return jdbc.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id);
    }

    /** Reports whether this thread's transaction has passed the fence of a lock. */
    boolean hasPassed(String lock) {
        return jdbc.queryForObject("SELECT fencelock.passed(?) IS NOT NULL", Boolean.class, lock);
    }

    /** Runs a command in the directory of the scripts that docs/guides/existing-locks.md shows. */
    void shell(String command) {
        var builder = new ProcessBuilder("sh", "-c", command).directory(new File("src/test/resources"));
        builder.environment().put("DATABASE_URL", url);
        builder.environment()
                .put("PATH", Path.of(Rig.variable("FENCELOCK_BIN")).getParent() + ":" + System.getenv("PATH"));

        try {
            Process process = builder.redirectErrorStream(true).start();
            String output = new String(process.getInputStream().readAllBytes(), UTF_8);
            assertThat(process.waitFor()).as(output).isZero();
        } catch (IOException | InterruptedException e) {
            throw new AssertionError(command, e);
        }
    }

    static LockConfiguration job(String name, Duration atMost, Duration atLeast) {
        return new LockConfiguration(Instant.now(), name, atMost, atLeast);
    }

    static LockConfiguration job(String name) {
        return job(name, Duration.ofMinutes(10), Duration.ZERO);
    }

    /** Returns the result of a step on another thread, which stands for another host. */
    static <T> T elsewhere(Callable<T> step) {
        var task = new FutureTask<>(step);
        new Thread(task).start();
        try {
            return task.get(Rig.TIMEOUT.toSeconds(), TimeUnit.SECONDS);
        } catch (Exception e) {
            throw new AssertionError("the other thread has failed", e);
        }
    }

    @Override
    public void close() {
        context.close();
    }
}
