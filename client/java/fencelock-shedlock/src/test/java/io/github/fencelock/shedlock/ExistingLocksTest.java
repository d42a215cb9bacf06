package io.github.fencelock.shedlock;

import static io.github.fencelock.shedlock.Bank.NO_PAUSE;
import static io.github.fencelock.shedlock.Bank.elsewhere;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.TokenHolder;
import io.github.fencelock.UsageException;
import io.github.fencelock.spring.TransactionFence;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Optional;
import java.util.concurrent.Executors;
import java.util.function.BiConsumer;
import java.util.function.Function;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.LockProviderToUse;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.redisson.Redisson;
import org.redisson.api.RFencedLock;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Fallback;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs the code of docs/guides/existing-locks.md in an application that has no cluster. */
class ExistingLocksTest extends FencedJobs {
    private RedissonClient redisson;
    private TransactionFence fence;

    @Configuration
    @EnableSchedulerLock(defaultLockAtMostFor = "10m")
    static class Locking {
        @Bean
        LockProvider lockProvider(DataSource dataSource, TransactionFence fence) {
            return new FencedLockProvider(new JdbcTemplateLockProvider(dataSource), fence);
        }

        @Bean
        @Fallback
        LockProvider unfenced(JdbcTemplate jdbc, PlatformTransactionManager manager) {
            return new JdbcTemplateLockProvider(jdbc, manager);
        }

        @Bean
        UnfencedTeller unfencedTeller() {
            return new UnfencedTeller();
        }
    }

    @LockProviderToUse("unfenced")
    static class UnfencedTeller extends Teller {}

    @Override
    Bank newBank() {
        return new Bank(Locking.class);
    }

    @Override
    LockProvider keptAlive(Function<ExtensibleLockProvider, KeepAliveLockProvider> keepAlive) {
        return new FencedLockProvider(keepAlive.apply(new JdbcTemplateLockProvider(bank.jdbc)), fence);
    }

    @BeforeAll
    void connect() {
        fence = bank.fence;
        var config = new Config().setNettyThreads(2).setThreads(2);
        config.useSingleServer()
                .setAddress(Rig.variable("TEST_REDIS"))
                .setConnectionMinimumIdleSize(1)
                .setTimeout(60_000);
        redisson = Redisson.create(config);
    }

    @AfterAll
    void disconnect() {
        redisson.shutdown();
    }

    @Test
    void hasNoCluster() {
        assertThatThrownBy(() -> bank.bean(Fencelock.class)).isInstanceOf(NoSuchBeanDefinitionException.class);
    }

    @Test
    void shedLockAloneLosesAnUpdate() {
        long id = bank.openAccount();

        withdrawTooSlowly(bank.bean(UnfencedTeller.class), id);

        assertThat(bank.balance(id)).isEqualTo(90);
    }

    /** Grants every lock, and counts the unlocks. In Redis, each unlock would delete the key no matter who holds it. */
    private static final class CountingProvider implements ExtensibleLockProvider, SimpleLock {
        int unlocks;

        @Override
        public Optional<SimpleLock> lock(LockConfiguration job) {
            return Optional.of(this);
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            return Optional.of(this);
        }

        @Override
        public void unlock() {
            unlocks++;
        }
    }

    private SimpleLock lockLongAgo(LockProvider inner) {
        var job = new LockConfiguration(Instant.EPOCH, Rig.lockName(), Duration.ofHours(1), Duration.ZERO);
        return new FencedLockProvider(inner, fence).lock(job).orElseThrow();
    }

    @Test
    void skipsTheUnlockAfterTheLastExtensionHasExpired() {
        var inner = new CountingProvider();

        lockLongAgo(inner).unlock();
        lockLongAgo(inner).extend(Duration.ZERO, Duration.ZERO).orElseThrow().unlock();
        assertThat(inner.unlocks).isZero();

        lockLongAgo(inner)
                .extend(Duration.ofHours(1), Duration.ZERO)
                .orElseThrow()
                .unlock();
        assertThat(inner.unlocks).isOne();
    }

    @Test
    void alwaysUnlocksALockThatIsKeptAlive() {
        var inner = new CountingProvider();
        var timer = Executors.newSingleThreadScheduledExecutor();
        var keepAlive = new KeepAliveLockProvider(inner, timer);

        lockLongAgo(keepAlive).unlock();
        lockLongAgo(keepAlive::lock).unlock();

        timer.shutdownNow();
        assertThat(inner.unlocks).isEqualTo(2);
    }

    /** A lock whose store has gone down since it was taken. */
    private static final class UnreachableLock implements SimpleLock {
        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            throw new LockException("cannot extend");
        }

        @Override
        public void unlock() {
            throw new LockException("cannot unlock");
        }
    }

    private void runWithUnreachableLock(String name, Runnable task) {
        var provider = new FencedLockProvider(job -> Optional.of(new UnreachableLock()), fence);
        var executor = new DefaultLockingTaskExecutor(provider);
        assertThatThrownBy(() -> executor.executeWithLock(task, Bank.job(name))).hasMessage("cannot unlock");
    }

    /** Reports whether a new transaction of this thread passes the fence of a lock. */
    private boolean isFenced(String name) {
        return bank.bean(TransactionTemplate.class).execute(status -> bank.hasPassed(name));
    }

    @Test
    void anExtensionThatThrowsLeavesTheJobFenced() {
        long id = bank.openAccount();
        String name = "accounts/" + id;
        var failures = new ArrayList<Throwable>(); // the failed unlock would hide a failed assertion in the task
        Runnable extend = () ->
                failures.add(catchThrowable(() -> LockExtender.extendActiveLock(Duration.ofHours(1), Duration.ZERO)));

        runWithUnreachableLock(name, () -> {
            extend.run();
            bank.teller.add(id, 1, extend);

            elsewhere(() -> bank.teller.addAsJob(id, 500, NO_PAUSE));
            failures.add(catchThrowable(() -> bank.teller.add(id, -10, NO_PAUSE)));
        });

        assertThat(bank.balance(id)).as("the balance after a stale withdrawal").isEqualTo(601);
        assertThat(failures).hasExactlyElementsOfTypes(LockException.class, LockException.class, StaleException.class);
    }

    @Test
    void anExtendedJobIsFencedUntilItsUnlock() throws Throwable {
        String inner = Rig.lockName();

        runTask(Rig.lockName(), () -> {
            runTask(inner, () -> {
                LockExtender.extendActiveLock(Duration.ofHours(1), Duration.ZERO);
                LockExtender.extendActiveLock(Duration.ofHours(2), Duration.ZERO);
                assertThat(isFenced(inner)).as("fenced after the extensions").isTrue();
            });

            assertThat(isFenced(inner)).as("fenced after the unlock").isFalse();
        });
    }

    @Test
    void anUnlockThatThrowsEndsOnlyItsOwnFence() throws Throwable {
        String outer = Rig.lockName();
        String inner = Rig.lockName();

        runTask(outer, () -> {
            runWithUnreachableLock(inner, () -> {});

            assertThat(isFenced(outer)).isTrue();
            assertThat(isFenced(inner)).isFalse();
        });
    }

    @Test
    void aProviderThatThrowsLeavesTheOuterJobFenced() throws Throwable {
        String outer = Rig.lockName();
        LockProvider unreachable = job -> {
            throw new LockException("cannot lock");
        };
        var provider = new FencedLockProvider(unreachable, fence);

        runTask(outer, () -> {
            assertThatThrownBy(() -> provider.lock(Bank.job(Rig.lockName()))).hasMessage("cannot lock");
            assertThat(isFenced(outer)).isTrue();
        });
    }

    @Test
    void anUnlockThatThrowsDoesNotHideWhyNoTokenWasDrawn() throws Throwable {
        String outer = Rig.lockName();
        String moved = Rig.lockName();
        fence.enter(TokenHolder.of(moved, 1_800_000_000_000_000L)).close(); // a cluster's token
        var provider = new FencedLockProvider(job -> Optional.of(new UnreachableLock()), fence);

        runTask(outer, () -> {
            assertThatThrownBy(() -> provider.lock(Bank.job(moved)))
                    .isInstanceOf(UsageException.class)
                    .hasSuppressedException(new LockException("cannot unlock"));

            assertThat(isFenced(outer)).isTrue();
            assertThat(isFenced(moved)).isFalse();
        });
    }

    @Test
    void theBeansWorkWithTheFenceTurnedOff() {
        try (var test = new Bank(Locking.class, "--fencelock.sql.enabled=false")) {
            test.jdbc.execute("DROP SCHEMA fencelock CASCADE");
            long id = test.openAccount();

            // A test's own transaction is no obstacle either.
            test.teller.add(id, 1, () -> test.teller.addAsJob(id, 10, NO_PAUSE));

            assertThat(test.balance(id)).isEqualTo(111);
        }
    }

    void withLock(String name, Runnable work) {
        RLock lock = redisson.getLock(name);
        lock.lock();
        try (var _ = fence.enter(fence.nextToken(name))) {
            work.run(); // calls your @Transactional methods
        } finally {
            // This works after an interrupt too. If it fails, the lock expires, and the work's outcome stands.
            lock.unlockAsync().toCompletableFuture().exceptionally(e -> null).join();
        }
    }

    private void withLockAlone(String name, Runnable work) {
        RLock lock = redisson.getLock(name);
        lock.lock();
        try {
            work.run();
        } finally {
            if (lock.isHeldByCurrentThread()) {
                lock.unlock();
            }
        }
    }

    /** Withdraws 10. After the read, the lock's key expires, and another holder deposits 500. */
    private void withdrawWithRedisson(long id, BiConsumer<String, Runnable> locked) {
        String name = "accounts/" + id;
        Runnable deposit = () -> locked.accept(name, () -> bank.teller.add(id, 500, NO_PAUSE));
        locked.accept(
                name,
                () -> bank.teller.add(id, -10, () -> {
                    redisson.getBucket(name).expire(Duration.ofMillis(1));
                    elsewhere(Executors.callable(deposit));
                }));
    }

    @Test
    void redissonAloneLosesAnUpdate() {
        long id = bank.openAccount();

        withdrawWithRedisson(id, this::withLockAlone);

        assertThat(bank.balance(id)).isEqualTo(90);
    }

    @Test
    void redissonWithTheFenceLosesNone() {
        long id = bank.openAccount();

        assertThatThrownBy(() -> withdrawWithRedisson(id, this::withLock)).isInstanceOf(StaleException.class);

        assertThat(bank.balance(id)).isEqualTo(600);
    }

    @Test
    void redissonUnlocksAfterAnInterrupt() {
        for (int round = 0; round < 10; round++) { // a quick answer from Redis can hide the interrupt
            String name = Rig.lockName();

            withLock(name, Thread.currentThread()::interrupt);

            assertThat(Thread.interrupted()).isTrue();
            assertThat(redisson.getLock(name).isLocked()).isFalse();
        }
    }

    @Test
    void redissonsFailureToUnlockDoesNotHideACommit() {
        long id = bank.openAccount();
        String name = "accounts/" + id;

        withLock(name, () -> {
            bank.teller.add(id, -10, NO_PAUSE);
            redisson.getBucket(name).set("not a lock");
        });

        assertThat(bank.balance(id)).isEqualTo(90);
    }

    @Test
    void getTokenGivesAStaleHolderTheTokenOfItsSuccessor() {
        long id = bank.openAccount();
        String name = "accounts/" + id;
        RFencedLock lock = redisson.getFencedLock(name);
        long first = lock.lockAndGetToken();

        redisson.getKeys().delete(name);
        long second = elsewhere(() -> {
            long token = lock.lockAndGetToken();
            try (var _ = fence.enter(TokenHolder.of(name, token))) {
                bank.teller.add(id, 500, NO_PAUSE);
            } finally {
                lock.unlock();
            }
            return token;
        });

        assertThatThrownBy(() -> fence.enter(TokenHolder.of(name, first))).isInstanceOf(StaleException.class);
        assertThat(lock.getToken()).isEqualTo(second);
        fence.enter(TokenHolder.of(name, lock.getToken())).close(); // the fence cannot tell the two apart

        redisson.getKeys().deleteByPattern("*" + name + "*");
        assertThat(lock.lockAndGetToken())
                .as("a token after Redis has lost its data")
                .isEqualTo(first);
        lock.unlock();
    }

    @Test
    void plainSqlShutsOutTheEarlierHolder() {
        bank.jdbc.update("INSERT INTO accounts VALUES (42, 100)");
        TokenHolder earlier = fence.nextToken("accounts/42");

        bank.shell("psql -f withdraw.sql \"$DATABASE_URL\"");

        assertThat(bank.balance(42)).isEqualTo(90);
        assertThatThrownBy(() -> fence.enter(earlier)).isInstanceOf(StaleException.class);
    }

    @Test
    void aJobMovesToAClusterForGood() throws Throwable {
        long id = bank.openAccount();
        String name = "accounts/" + id;

        try (Fencelock client = Rig.client().build()) {
            var cluster = new ClusterLockProvider(client, fence);
            assertThatThrownBy(() -> new FencedLockProvider(cluster, fence)).hasMessageContaining("without a wrapper");
            runTask(name, () -> {
                elsewhere(() -> cluster.lock(Bank.job(name))).orElseThrow().unlock();
                assertThatThrownBy(() -> bank.teller.add(id, 1, NO_PAUSE)).isInstanceOf(StaleException.class);
            });
        }

        assertThatThrownBy(() -> bank.teller.addAsJob(id, 1, NO_PAUSE))
                .isInstanceOf(UsageException.class)
                .hasMessageContaining("FL009");
        assertThat(bank.balance(id)).isEqualTo(100);
    }
}
