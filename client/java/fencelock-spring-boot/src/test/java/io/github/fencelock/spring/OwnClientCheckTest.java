package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.mockito.Mockito.CALLS_REAL_METHODS;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.verifyNoInteractions;

import io.github.fencelock.Fencelock;
import io.github.fencelock.LockInterceptor;
import io.github.fencelock.Rig;
import io.github.fencelock.UsageException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

class OwnClientCheckTest {
    private static final Database DATABASE = Database.create("postgresql").protect();

    private final DataSource source = DATABASE.source();
    private final ApplicationContextRunner withoutDatabase =
            new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(FencelockAutoConfiguration.class));
    private final ApplicationContextRunner application = withoutDatabase
            .withBean(DataSource.class, () -> source)
            .withBean(JdbcTransactionManager.class, () -> new JdbcTransactionManager(source));

    record Service(Fencelock locks) {}

    static class FencedClient {
        @Bean
        Fencelock fenced(TransactionFence fence) {
            return wrap(Rig.client().interceptor(fence).build());
        }
    }

    /** Its name puts it after the fence's auto-configuration, unless that asks to come last. */
    @AutoConfiguration
    static class ThirdPartyPool {
        @Bean
        DataSource pool() {
            return DATABASE.source();
        }
    }

    private static Fencelock wrap(Fencelock client) {
        return standIn((proxy, method, arguments) -> method.invoke(client, arguments));
    }

    private static Fencelock standIn(InvocationHandler handler) {
        return (Fencelock)
                Proxy.newProxyInstance(Fencelock.class.getClassLoader(), new Class<?>[] {Fencelock.class}, handler);
    }

    private static Fencelock unfenced() {
        return Rig.client().build();
    }

    @Test
    void aClientWithoutTheFenceStopsTheApplication() {
        LockInterceptor other = mock();
        try (Fencelock earlier = unfenced()) {
            List<ApplicationContextRunner> applications = List.of(
                    application.withBean("own", Fencelock.class, OwnClientCheckTest::unfenced),
                    application.withBean("own", Object.class, OwnClientCheckTest::unfenced),
                    application.withBean(
                            "own",
                            Fencelock.class,
                            () -> Rig.client().interceptor(other).build()),
                    application.withBean("own", Fencelock.class, () -> wrap(unfenced())),
                    application.withBean("own", Service.class, () -> new Service(unfenced())),
                    application.withBean("own", Fencelock.class, () -> wrap(earlier)),
                    application
                            .withUserConfiguration(FencedClient.class)
                            .withBean("own", Fencelock.class, OwnClientCheckTest::unfenced),
                    application.withInitializer(
                            context -> context.getBeanFactory().registerSingleton("own", earlier)),
                    withoutDatabase
                            .withConfiguration(AutoConfigurations.of(ThirdPartyPool.class))
                            .withBean("own", Fencelock.class, OwnClientCheckTest::unfenced));

            for (var runner : applications) {
                runner.run(context -> assertThat(context)
                        .getFailure()
                        .hasStackTraceContaining(UsageException.class.getName() + ": the bean own ")
                        .hasMessageContainingAll("interceptor", "fencelock.sql.enabled"));
            }
        }
    }

    @Test
    void aLazyClientIsRefusedAtItsFirstUse() {
        application
                .withBean("own", Fencelock.class, OwnClientCheckTest::unfenced, bean -> bean.setLazyInit(true))
                .run(context ->
                        assertThatThrownBy(() -> context.getBean("own")).hasRootCauseInstanceOf(UsageException.class));
    }

    @Test
    void theClientOfAParentContextIsRefused() {
        withoutDatabase.run(parent -> application
                .withParent(parent)
                .run(context -> assertThat(context).getFailure().hasMessageContaining("the bean fencelock ")));
    }

    @Test
    void aClientWithTheFenceFencesItsWork() {
        long id = DATABASE.openAccount();
        application.withUserConfiguration(FencedClient.class).run(context -> {
            var transactions = new TransactionTemplate(context.getBean(JdbcTransactionManager.class));
            String withdraw = "UPDATE accounts SET balance = 90 WHERE id = " + id;

            context.getBean(Fencelock.class)
                    .withLock(
                            "accounts/" + id,
                            TIMEOUT,
                            lock -> transactions.execute(status -> new JdbcTemplate(source).update(withdraw)));
        });

        assertThat(DATABASE.balance(id)).isEqualTo(90);
    }

    @Test
    void standInsAndApplicationsWithoutAFenceStart() {
        try (Fencelock rival = unfenced()) { // a test's own client, which is no bean
            List<ApplicationContextRunner> applications = List.of(
                    application,
                    application.withBean(Fencelock.class, () -> mock(Fencelock.class, CALLS_REAL_METHODS)),
                    application.withBean(
                            Fencelock.class,
                            () -> standIn((proxy, method, arguments) -> switch (method.getName()) {
                                case "unfenced" -> throw new AssertionError("not implemented");
                                case "hashCode" -> 0;
                                case "equals" -> proxy == arguments[0];
                                default -> null;
                            })),
                    application.withBean(String.class, () -> {
                        unfenced().close();
                        return "has used a client briefly";
                    }),
                    application
                            .withPropertyValues("fencelock.sql.enabled=false")
                            .withBean(Fencelock.class, OwnClientCheckTest::unfenced),
                    withoutDatabase.withBean(Fencelock.class, OwnClientCheckTest::unfenced));

            for (var runner : applications) {
                runner.run(context -> assertThat(context).hasNotFailed());
            }

            Fencelock untouched = mock();
            application.withBean(Fencelock.class, () -> untouched).run(context -> verifyNoInteractions(untouched));
        }
    }
}
