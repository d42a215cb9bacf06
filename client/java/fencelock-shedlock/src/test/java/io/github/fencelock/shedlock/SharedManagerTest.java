package io.github.fencelock.shedlock;

import static io.github.fencelock.shedlock.Bank.NO_PAUSE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.spring.TransactionFence;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.Ordered;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;

/**
 * ShedLock's provider uses the manager that is fenced. The application also enables transactions before ShedLock, which
 * decides between two advisors of the same order.
 */
class SharedManagerTest extends FencedJobs {
    static class Provider {
        @Bean
        LockProvider lockProvider(JdbcTemplate jdbc, PlatformTransactionManager manager, TransactionFence fence) {
            return new FencedLockProvider(new JdbcTemplateLockProvider(jdbc, manager), fence);
        }
    }

    @Configuration
    @EnableTransactionManagement
    @EnableSchedulerLock(defaultLockAtMostFor = "10m")
    static class TransactionFirst extends Provider {}

    @Configuration
    @EnableTransactionManagement
    @EnableSchedulerLock(defaultLockAtMostFor = "10m", order = Ordered.LOWEST_PRECEDENCE - 1)
    static class LockFirst extends Provider {}

    @Override
    Bank newBank() {
        return new Bank(LockFirst.class);
    }

    @Override
    LockProvider keptAlive(Function<ExtensibleLockProvider, KeepAliveLockProvider> keepAlive) {
        var provider = new JdbcTemplateLockProvider(bank.jdbc, bank.bean(PlatformTransactionManager.class));
        return new FencedLockProvider(keepAlive.apply(provider), bank.fence);
    }

    @Test
    void refusesTheWrongOrderAndNamesTheRightOne() {
        try (var wrong = new Bank(TransactionFirst.class)) {
            long id = wrong.openAccount();

            assertThatThrownBy(() -> wrong.teller.addAsJob(id, 1, NO_PAUSE))
                    .isInstanceOf(IllegalTransactionStateException.class)
                    .hasMessageContaining("@EnableSchedulerLock(order = Ordered.LOWEST_PRECEDENCE - 1)");

            assertThat(wrong.balance(id)).isEqualTo(100);
        }
    }
}
