package io.github.fencelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.spring.TransactionFence;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.annotation.Transactional;

class ClusterJobsTest extends FencedJobs {
    private static final String RUN = UUID.randomUUID().toString();
    private static final CompletableFuture<Boolean> SCHEDULED_JOB_WAS_FENCED = new CompletableFuture<>();

    @Configuration
    @EnableScheduling
    @EnableSchedulerLock(defaultLockAtMostFor = "10m")
    static class Locking {
        @Bean
        LockProvider lockProvider(Fencelock fencelock, TransactionFence fence) {
            return new ClusterLockProvider(fencelock, fence);
        }

        @Bean
        Report report(JdbcTemplate jdbc) {
            return new Report(jdbc);
        }
    }

    static class Report {
        private final JdbcTemplate jdbc;

        Report(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        @Scheduled(initialDelay = 0)
        @SchedulerLock(name = "Report#run ${run}")
        @Transactional
        public void run() {
            String query = "SELECT fencelock.passed(?) IS NOT NULL";
            SCHEDULED_JOB_WAS_FENCED.complete(jdbc.queryForObject(query, Boolean.class, "Report%23run " + RUN));
        }
    }

    @Override
    Bank newBank() {
        var started =
                new Bank(Locking.class, "--fencelock.endpoints=" + Rig.variable("FENCELOCK_HTTP"), "--run=" + RUN);
        assertThat(SCHEDULED_JOB_WAS_FENCED).succeedsWithin(Rig.TIMEOUT); // before a test takes the fence away
        return started;
    }

    @Override
    LockProvider keptAlive(Function<ExtensibleLockProvider, KeepAliveLockProvider> keepAlive) {
        return keepAlive.apply(new ClusterLockProvider(bank.bean(Fencelock.class), bank.fence));
    }

    @Test
    void fencesAScheduledJob() {
        assertThat(SCHEDULED_JOB_WAS_FENCED).isCompletedWithValue(true);
    }
}
