package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.spring.bank.Bank;
import io.github.fencelock.spring.bank.Teller;
import jakarta.persistence.EntityManager;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewFilter;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Locks in the requests of a web application, with Boot's interceptor, with the filter, and with neither. */
@ExtendWith(OutputCaptureExtension.class)
class OpenInViewTest {
    private static final Database DATABASE = Database.create("postgresql").protect();
    private static final String CURE = "set spring.jpa.open-in-view=false";

    private final long id = DATABASE.openAccount();
    private final String name = "accounts/" + id;

    private ConfigurableApplicationContext application;
    private Fencelock locks;
    private Teller teller;
    private EntityManager entities;

    /** Runs a test's code in a request. */
    @RestController
    static class Steps {
        volatile Runnable step;

        @PostMapping("/now")
        void now() {
            step.run();
        }

        @PostMapping("/async")
        Callable<Void> async() {
            return () -> {
                step.run();
                return null;
            };
        }
    }

    static class Defaults {}

    static class WithFilter {
        @Bean
        FilterRegistrationBean<?> view() {
            return new FilterRegistrationBean<>(new OpenEntityManagerInViewFilter());
        }
    }

    private void start(Class<?> configuration, String... arguments) {
        application = new SpringApplicationBuilder(Bank.class, Steps.class, configuration)
                .properties("spring.datasource.url=" + DATABASE.url(), "logging.level.io.github.fencelock=warn")
                .properties("server.address=127.0.0.1", "server.port=0", "spring.mvc.async.request-timeout=-1")
                .run(arguments);

        locks = application.getBean(Fencelock.class);
        teller = application.getBean(Teller.class);
        entities = application.getBean(EntityManager.class);
    }

    @AfterEach
    void stop() {
        application.close();
    }

    private void request(String path, Callable<?> step) throws Exception {
        var task = new FutureTask<>(step);
        application.getBean(Steps.class).step = task;

        String port = application.getEnvironment().getProperty("local.server.port");
        Rig.http("POST", "http://127.0.0.1:" + port + path, Map.of());
        task.get();
    }

    private int withdraw() throws InterruptedException {
        return locks.withLock(name, Duration.ZERO, lock -> teller.add(id, -10));
    }

    /** Withdraws under NOT_SUPPORTED, after a query in that scope's persistence context. */
    private Object withdrawAfter(String query) throws Exception {
        teller.followUp(() -> {
            entities.createQuery(query).getResultList();
            return withdraw();
        });
        return null;
    }

    @ParameterizedTest
    @ValueSource(classes = {Defaults.class, WithFilter.class})
    void onlyFencedLocksInRequestsAreRefused(Class<?> configuration, CapturedOutput output) throws Exception {
        start(configuration);
        assertThat(output).containsOnlyOnce("every fenced lock in a web request will be refused: " + CURE);

        var fence = application.getBean(TransactionFence.class);
        List<Callable<?>> fenced = List.of(
                this::withdraw,
                () -> withdrawAfter("select count(*) from Account"),
                () -> fence.nextToken(name),
                () -> fence.enter(TokenHolder.of(name, 1)));

        // The lock is taken, so a call that tried to acquire it would throw LockedException.
        try (var taken = locks.unfenced().lock(name, TIMEOUT)) {
            for (Callable<?> call : fenced) {
                for (String path : List.of("/now", "/async")) {
                    assertThatThrownBy(() -> request(path, call))
                            .cause()
                            .isInstanceOf(UsageException.class)
                            .hasMessageContainingAll("under open-in-view", CURE);
                }
            }
        }

        request("/now", () -> {
            locks.unfenced().lock(name, TIMEOUT).close();
            teller.preview(id, 0);
            return assertThatThrownBy(() -> locks.unfenced().tryLock(name))
                    .hasMessageContainingAll("holds entities", CURE);
        });

        // This thread serves no request, like a scheduler's.
        withdraw();
        withdrawAfter("select count(*) from Account");
        assertThat(DATABASE.balance(id)).isEqualTo(80);
    }

    @Test
    void withoutOpenInViewOnlyAContextWithEntitiesIsRefused(CapturedOutput output) throws Exception {
        start(Defaults.class, "--spring.jpa.open-in-view=false");
        assertThat(output).doesNotContain(CURE);

        request("/now", () -> withdraw() + withdraw());
        request("/now", () -> withdrawAfter("select count(*) from Account"));
        assertThatThrownBy(() -> request("/now", () -> withdrawAfter("from Account")))
                .cause()
                .hasMessageContainingAll("holds entities", "take the lock before")
                .hasMessageNotContaining("open-in-view");

        assertThat(DATABASE.balance(id)).isEqualTo(70);
    }
}
