package io.github.fencelock.spring;

import io.github.fencelock.ClientObserver;
import io.github.fencelock.Fencelock;
import io.github.fencelock.LockInterceptor;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.FencedDatabase;
import java.nio.file.Path;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigureOrder;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.ssl.SslBundles;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.Ordered;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;

/**
 * Provides a {@link Fencelock} if the application has a cluster, and a {@link TransactionFence} if it has a
 * {@link DataSource}. Neither connects to anything before the first lock.
 *
 * <p>If you define the client yourself, pass the fence to {@link Fencelock.Builder#interceptor}. Otherwise its bean is
 * refused.
 */
@AutoConfiguration(
        afterName = {
            "org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration", // Boot 3
            "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration" // Boot 4
        })
@AutoConfigureOrder(Ordered.LOWEST_PRECEDENCE) // any other library may provide the DataSource
@EnableConfigurationProperties(FencelockProperties.class)
public final class FencelockAutoConfiguration {
    FencelockAutoConfiguration() {}

    @Bean
    @ConditionalOnMissingBean
    @Conditional(ClusterCondition.class)
    Fencelock fencelock(
            FencelockProperties properties,
            ObjectProvider<LockInterceptor> interceptors,
            ObjectProvider<ClientObserver> observers,
            ObjectProvider<SslBundles> bundles,
            ConfigurableListableBeanFactory beans) {
        Fencelock.Builder builder = Fencelock.fromEnvironment().ttl(properties.ttl());
        if (properties.endpoints() != null) {
            builder.endpoints(properties.endpoints());
        }
        if (properties.owner() != null) {
            builder.owner(properties.owner());
        }

        if (properties.username() == null && properties.password() != null) {
            throw new IllegalArgumentException("fencelock.password is set: set fencelock.username, too");
        }
        if (properties.username() != null) {
            builder.login(properties.username(), properties.password());
        }
        if (properties.jwtFile() != null) {
            builder.jwtFile(Path.of(properties.jwtFile()));
        }
        if (properties.ssl().bundle() != null) {
            builder.tls(follow(bundles.getObject(), properties.ssl().bundle()));
        }

        interceptors.orderedStream().forEach(builder::interceptor);
        observers.orderedStream().forEach(builder::observer);

        // Close the client after the executors, which may wait for their tasks only when they are destroyed.
        // The web server needs no such dependency, because it stops before any bean is destroyed.
        for (String executor : beans.getBeanNamesForType(Executor.class, false, false)) {
            beans.registerDependentBean("fencelock", executor);
        }
        return builder.build();
    }

    /** Returns the bundle's context, which is replaced whenever the bundle is reloaded. */
    private static Supplier<SSLContext> follow(SslBundles bundles, String name) {
        var context = new AtomicReference<>(bundles.getBundle(name).createSslContext());
        bundles.addBundleUpdateHandler(name, bundle -> context.set(bundle.createSslContext()));
        return context::get;
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(ConnectionHolder.class)
    @ConditionalOnBean(DataSource.class)
    static class FenceConfiguration {
        @Bean
        TransactionFence fencelockTransactionFence(FencelockProperties properties, ListableBeanFactory beans) {
            FencelockProperties.Sql sql = properties.sql();
            return new TransactionFence(
                    sql.enabled(),
                    new OpenInView(beans),
                    () -> manager(beans, sql.transactionManager()),
                    () -> FencedDatabase.of(dataSource(beans, sql.dataSource()), sql.schema()));
        }

        @Bean
        @ConditionalOnBooleanProperty(name = "fencelock.sql.enabled", matchIfMissing = true)
        static OwnClientCheck fencelockOwnClientCheck() {
            return new OwnClientCheck();
        }

        /** Attaches the fence before other threads use the manager, unless that would create a lazy manager. */
        @Bean
        @ConditionalOnBooleanProperty(name = "fencelock.sql.enabled", matchIfMissing = true)
        SmartInitializingSingleton fencelockAttachment(ConfigurableListableBeanFactory beans) {
            return () -> {
                if (Stream.of(beans.getBeanNamesForType(PlatformTransactionManager.class, false, false))
                        .allMatch(beans::containsSingleton)) {
                    beans.getBean(TransactionFence.class).attach();
                }
            };
        }

        @Bean
        @ConditionalOnBooleanProperty(name = "fencelock.sql.enabled", matchIfMissing = true)
        SmartInitializingSingleton fencelockOpenInViewWarning(ListableBeanFactory beans) {
            return new OpenInView(beans)::warnIfConfigured;
        }

        /** Returns the named transaction manager, or by default the one that {@code @Transactional} uses. */
        private static Object manager(BeanFactory beans, @Nullable String name) {
            var configurer =
                    beans.getBeanProvider(TransactionManagementConfigurer.class).getIfUnique();
            if (name == null && configurer != null) {
                return configurer.annotationDrivenTransactionManager();
            }
            return find(beans, PlatformTransactionManager.class, name, "fencelock.sql.transaction-manager");
        }

        /** Returns the DataSource to fence. Like Spring's managers, it unwraps a TransactionAwareDataSourceProxy. */
        private static DataSource dataSource(BeanFactory beans, @Nullable String name) {
            DataSource source = find(beans, DataSource.class, name, "fencelock.sql.data-source");
            if (source instanceof TransactionAwareDataSourceProxy proxy && proxy.getTargetDataSource() != null) {
                return proxy.getTargetDataSource();
            }
            return source;
        }

        private static <T> T find(BeanFactory beans, Class<T> type, @Nullable String name, String property) {
            try {
                return name == null ? beans.getBean(type) : beans.getBean(name, type);
            } catch (NoSuchBeanDefinitionException e) {
                throw new UsageException(
                        "set " + property + " to the name of the bean to fence, or fencelock.sql.enabled to false: "
                                + e.getMessage(),
                        e);
            }
        }
    }
}
