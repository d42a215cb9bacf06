package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.verify;

import io.github.fencelock.Fencelock;
import io.github.fencelock.LockInterceptor;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.SubmissionPublisher;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.UnsatisfiedDependencyException;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.ssl.DefaultSslBundleRegistry;
import org.springframework.boot.ssl.SslBundle;
import org.springframework.boot.test.context.ConfigDataApplicationContextInitializer;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.core.io.ClassPathResource;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.context.request.async.DeferredResult;
import org.springframework.web.context.request.async.WebAsyncTask;

class FencelockAutoConfigurationTest {
    private static final Database FENCED = Database.create("postgresql").protect();

    private final ApplicationContextRunner application = new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(FencelockAutoConfiguration.class, SslAutoConfiguration.class));

    private ApplicationContextRunner withJdbc(Database database) {
        DataSource source = database.source();
        return application
                .withBean("dataSource", DataSource.class, () -> source)
                .withBean("manager", JdbcTransactionManager.class, () -> new JdbcTransactionManager(source));
    }

    @Test
    void withoutADataSourceThereIsOnlyTheClient() {
        var withoutSpringJdbc = new FilteredClassLoader("org.springframework.jdbc", "org.springframework.transaction");
        for (var runner : List.of(application, application.withClassLoader(withoutSpringJdbc))) {
            runner.run(context -> {
                assertThat(context).doesNotHaveBean(TransactionFence.class);
                long token = context.getBean(Fencelock.class).withLock(Rig.lockName(), TIMEOUT, TokenHolder::token);
                assertThat(token).isPositive();
            });
        }
    }

    @Test
    void withoutAClusterThereIsOnlyTheFence() {
        withJdbc(FENCED)
                .withInitializer(
                        context -> context.getEnvironment().getPropertySources().remove("systemEnvironment"))
                .run(context -> assertThat(context)
                        .hasSingleBean(TransactionFence.class)
                        .doesNotHaveBean(Fencelock.class));

        withJdbc(FENCED)
                .withPropertyValues("fencelock.endpoints=")
                .run(context -> assertThat(context)
                        .hasSingleBean(TransactionFence.class)
                        .doesNotHaveBean(Fencelock.class));
    }

    @ImportAutoConfiguration(FencelockAutoConfiguration.class)
    record NeedsLocks(Fencelock locks) {}

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void theReportOfAMissingClientNamesTheProperty(CapturedOutput output) {
        var builder = new SpringApplicationBuilder(NeedsLocks.class).web(WebApplicationType.NONE);
        assertThatThrownBy(() -> builder.run("--fencelock.endpoints="))
                .isInstanceOf(UnsatisfiedDependencyException.class);
        assertThat(output).contains("APPLICATION FAILED TO START", "Set fencelock.endpoints");
    }

    @Test
    void theApplicationStartsWithoutReachingAnything() {
        withJdbc(new Database("postgresql", "jdbc:postgresql://127.0.0.1:1/none"))
                .withPropertyValues("fencelock.endpoints=http://127.0.0.1:1")
                .run(context -> {
                    assertThat(context).hasSingleBean(Fencelock.class).hasSingleBean(TransactionFence.class);
                    assertThat(context.getBean(JdbcTransactionManager.class).getTransactionExecutionListeners())
                            .hasSize(1);
                });
    }

    @Test
    void aLazyManagerIsCreatedByTheFirstLock() {
        DataSource source = FENCED.source();
        application
                .withBean(DataSource.class, () -> source)
                .withBean(
                        "manager",
                        JdbcTransactionManager.class,
                        () -> new JdbcTransactionManager(source),
                        bean -> bean.setLazyInit(true))
                .run(context -> {
                    assertThat(context.getBeanFactory().containsSingleton("manager"))
                            .isFalse();
                    context.getBean(TransactionFence.class)
                            .enter(TokenHolder.of(Rig.lockName(), 1))
                            .close();
                });
    }

    @Test
    void aFenceThatIsNotInstalledStopsTheWork() {
        var runner = withJdbc(Database.create("postgresql"));
        runner.run(context -> {
            Fencelock locks = context.getBean(Fencelock.class);
            String name = Rig.lockName();
            assertThatThrownBy(() -> locks.withLock(name, TIMEOUT, lock -> {
                        throw new AssertionError("the work has run");
                    }))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("fencelock sql postgresql");
            locks.unfenced().tryLock(name).orElseThrow().close();
        });

        runner.withPropertyValues("fencelock.sql.enabled=false")
                .run(context -> context.getBean(Fencelock.class).withLock(Rig.lockName(), TIMEOUT, TokenHolder::token));
    }

    @Test
    void anInterceptorOfTheApplicationRunsBesideTheFence() {
        long id = FENCED.openAccount();
        LockInterceptor own = mock();
        withJdbc(FENCED).withBean(LockInterceptor.class, () -> own).run(context -> {
            var jdbc = new JdbcTemplate(context.getBean(DataSource.class));
            var transactions = new TransactionTemplate(context.getBean(JdbcTransactionManager.class));

            context.getBean(Fencelock.class).runWithLock("accounts/" + id, TIMEOUT, lock -> {
                verify(own).enter(lock);
                transactions.execute(status -> jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id));
            });
        });

        assertThat(FENCED.balance(id)).isZero();
    }

    @Test
    void aCommitWithoutAnAnswerIsNotReportedAsStale() {
        DataSource source = FENCED.source();
        String name = Rig.lockName();
        var manager = new JdbcTransactionManager(source) {
            boolean cutOff;

            @Override
            protected void doCommit(DefaultTransactionStatus status) {
                super.doCommit(status);
                if (cutOff) {
                    FENCED.jdbc().execute("CALL fencelock.next_token('" + name + "')");
                    new JdbcTemplate(source).execute("SELECT pg_terminate_backend(pg_backend_pid())");
                }
            }
        };
        var fence =
                new TransactionFence(true, FencedBank.NO_VIEW, () -> manager, () -> FencedDatabase.of(source, null));

        try (var scope = fence.enter(TokenHolder.of(name, 1))) {
            manager.cutOff = true;
            assertThatThrownBy(() -> new TransactionTemplate(manager).executeWithoutResult(status -> {}))
                    .hasMessageContaining("rollback")
                    .isNotInstanceOf(StaleException.class);
        }
    }

    @Test
    void oneOfSeveralManagersMustBeNamed() {
        var runner = withJdbc(FENCED)
                .withBean("other", JdbcTransactionManager.class, () -> new JdbcTransactionManager(FENCED.source()));
        TokenHolder holder = TokenHolder.of(Rig.lockName(), 1);

        runner.run(context -> assertThatThrownBy(
                        () -> context.getBean(TransactionFence.class).enter(holder))
                .isInstanceOf(UsageException.class)
                .hasMessageContaining("set fencelock.sql.transaction-manager"));

        runner.withPropertyValues("fencelock.sql.transaction-manager=other")
                .run(context -> assertThatThrownBy(
                                () -> context.getBean(TransactionFence.class).enter(holder))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("belong together"));

        runner.withPropertyValues("fencelock.sql.transaction-manager=manager")
                .run(context ->
                        context.getBean(TransactionFence.class).enter(holder).close());
    }

    @Test
    void aManagerThatHasLostTheListenerIsRefused() {
        withJdbc(FENCED).run(context -> {
            TransactionFence fence = context.getBean(TransactionFence.class);
            fence.enter(TokenHolder.of(Rig.lockName(), 1)).close();

            context.getBean(JdbcTransactionManager.class).setTransactionExecutionListeners(List.of());
            assertThatThrownBy(() -> fence.enter(TokenHolder.of(Rig.lockName(), 1)))
                    .hasMessageContaining("has not called the fence");
        });
    }

    @Test
    void aNestedRollbackKeepsThePass() {
        long id = FENCED.openAccount();
        withJdbc(FENCED).run(context -> {
            var jdbc = new JdbcTemplate(context.getBean(DataSource.class));
            var nested = new TransactionTemplate(context.getBean(JdbcTransactionManager.class));
            nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
            String subtract = "UPDATE accounts SET balance = balance - ? WHERE id = ?";

            context.getBean(Fencelock.class)
                    .withLock(
                            "accounts/" + id,
                            TIMEOUT,
                            lock -> nested.execute(outer -> {
                                nested.executeWithoutResult(inner -> {
                                    jdbc.update(subtract, 50, id);
                                    inner.setRollbackOnly();
                                });
                                nested.execute(inner -> jdbc.update(subtract, 10, id));
                                return jdbc.update(subtract, 1, id);
                            }));
        });

        assertThat(FENCED.balance(id)).isEqualTo(89);
    }

    @Test
    void theClientClosesAfterAScheduledJob() throws Exception {
        var destroying = new CountDownLatch(1);
        var job = new AtomicReference<Future<Boolean>>();

        application
                .withBean(ThreadPoolTaskScheduler.class, () -> {
                    var scheduler = new ThreadPoolTaskScheduler() {
                        @Override
                        public void destroy() {
                            destroying.countDown();
                            super.destroy();
                        }
                    };
                    scheduler.setWaitForTasksToCompleteOnShutdown(true);
                    scheduler.setAwaitTerminationSeconds((int) TIMEOUT.toSeconds());
                    return scheduler;
                })
                .run(context -> {
                    Fencelock locks = context.getBean(Fencelock.class);
                    job.set(context.getBean(ThreadPoolTaskScheduler.class).submit(() -> {
                        destroying.await();
                        return locks.withLock(Rig.lockName(), TIMEOUT, lock -> lock.isHeld());
                    }));
                });

        assertThat(job.get().get()).isTrue();
    }

    @Test
    void theGuidesPropertiesLogInWithACertificate(@TempDir Path certs) throws Exception {
        var cluster = Rig.control("/clusters", Map.of("users", true, "client_certs", true));
        try {
            Files.copy(Path.of(cluster.getString("ca")), certs.resolve("ca.pem"));
            Files.copy(Path.of(cluster.getString("cert")), certs.resolve("billing.pem"));
            Files.copy(Path.of(cluster.getString("key")), certs.resolve("billing.key"));

            application
                    .withPropertyValues(
                            "spring.config.location=classpath:guide/cluster.properties",
                            "fencelock.endpoints=" + cluster.getArray("http").getString(0),
                            "CERTS=" + certs)
                    .withInitializer(new ConfigDataApplicationContextInitializer())
                    .run(context -> context.getBean(Fencelock.class).withLock("orders/1", TIMEOUT, TokenHolder::token));
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void aPasswordLogsInOverTls() {
        var cluster = Rig.control("/clusters", Map.of("users", true, "tls", true));
        try {
            application
                    .withPropertyValues(
                            "fencelock.endpoints=" + cluster.getArray("http").getString(0),
                            "fencelock.username=ann",
                            "fencelock.password=secret",
                            "fencelock.ssl.bundle=locks",
                            "spring.ssl.bundle.pem.locks.truststore.certificate=file:" + cluster.getString("ca"))
                    .run(context -> {
                        Fencelock locks = context.getBean(Fencelock.class);
                        locks.ping();
                        locks.withLock("orders/1", TIMEOUT, TokenHolder::token);
                        assertThatThrownBy(() -> locks.unfenced().lock("payroll/1", Duration.ZERO))
                                .isInstanceOf(UsageException.class);
                    });
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void aUsernameWithoutAPasswordMustBeThatOfTheBundle() {
        var cluster = Rig.control("/clusters", Map.of("client_certs", true));
        var certified = application.withPropertyValues(
                "fencelock.endpoints=" + cluster.getArray("http").getString(0),
                "fencelock.ssl.bundle=locks",
                "spring.ssl.bundle.pem.locks.truststore.certificate=file:" + cluster.getString("ca"),
                "spring.ssl.bundle.pem.locks.keystore.certificate=file:" + cluster.getString("cert"),
                "spring.ssl.bundle.pem.locks.keystore.private-key=file:" + cluster.getString("key"));
        try {
            certified
                    .withPropertyValues("fencelock.username=ann")
                    .run(context -> context.getBean(Fencelock.class).withLock("a", TIMEOUT, TokenHolder::token));
            certified
                    .withPropertyValues("fencelock.username=root")
                    .run(context -> assertThatThrownBy(context.getBean(Fencelock.class)::ping)
                            .isInstanceOf(UsageException.class)
                            .hasMessageContainingAll("ann", "root"));
        } finally {
            Rig.http("DELETE", cluster.getString("control"), Map.of());
        }
    }

    @Test
    void theClientFollowsEachReloadOfItsSslBundle() {
        var bundles = new DefaultSslBundleRegistry("cluster", SslBundle.of(null));
        application
                .withBean(DefaultSslBundleRegistry.class, () -> bundles)
                .withPropertyValues("fencelock.endpoints=https://a", "fencelock.ssl.bundle=cluster")
                .run(context -> {
                    var tls = (Supplier<?>) assertThat(context.getBean(Fencelock.class))
                            .extracting("cluster.transport.tls")
                            .actual();

                    for (int reload = 0; reload < 2; reload++) {
                        Object old = tls.get();
                        assertThat(tls.get()).as("the context before a reload").isSameAs(old);

                        bundles.updateBundle("cluster", SslBundle.of(null));
                        assertThat(tls.get()).as("the context after a reload").isNotSameAs(old);
                    }
                });
    }

    // The refusal comes before the client exists, so the name is never looked up.
    @Test
    void aPasswordForAnotherHostNeedsTlsOrAnExplicitScheme() {
        var withPassword = application.withPropertyValues("fencelock.username=ann", "fencelock.password=secret");

        withPassword
                .withPropertyValues("fencelock.endpoints=locks.invalid:2382")
                .run(context -> assertThat(context)
                        .getFailure()
                        .rootCause()
                        .isInstanceOf(IllegalArgumentException.class)
                        .hasMessageContainingAll("unencrypted", "https://", "http://")
                        .hasMessageNotContaining("secret"));
        withPassword
                .withPropertyValues("fencelock.endpoints=127.0.0.1:1")
                .run(context -> assertThat(context).hasSingleBean(Fencelock.class));
    }

    @Test
    void aLazyResultIsRefusedInsideAResponse() {
        var response = ResponseEntity.ok(new SubmissionPublisher<>());
        withJdbc(FENCED).run(context -> {
            TransactionFence fence = context.getBean(TransactionFence.class);
            for (Object lazy : List.of(response, new WebAsyncTask<>(() -> 1), new DeferredResult<>())) {
                assertThatThrownBy(() -> fence.run(TokenHolder.of(Rig.lockName(), 1), holder -> lazy))
                        .isInstanceOf(IllegalStateException.class)
                        .hasMessageContainingAll("wait for it", "stays committed");
            }
            fence.run(TokenHolder.of(Rig.lockName(), 1), holder -> ResponseEntity.ok(List.of(90)));

            var finished = new DeferredResult<Integer>();
            finished.setResult(90);
            fence.run(TokenHolder.of(Rig.lockName(), 1), holder -> finished);
        });
    }

    @Test
    void aJwtFileExcludesAPassword() {
        application
                .withPropertyValues(
                        "fencelock.endpoints=a", "fencelock.jwt-file=a", "fencelock.username=a", "fencelock.password=a")
                .run(context -> assertThat(context).getFailure().hasMessageContaining("remove one"));
    }

    @Test
    void thePropertiesHaveMetadata() throws Exception {
        assertThat(new ClassPathResource("META-INF/spring-configuration-metadata.json").getContentAsString(UTF_8))
                .contains("fencelock.sql.transaction-manager", "fencelock.ssl.bundle", "URLs of all members");
    }
}
