package io.github.fencelock.shedlock;

import static io.github.fencelock.shedlock.Bank.NO_PAUSE;
import static io.github.fencelock.shedlock.Bank.elsewhere;
import static io.github.fencelock.shedlock.Bank.job;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.fencelock.Rig;
import io.github.fencelock.StaleException;
import io.github.fencelock.UsageException;
import jakarta.persistence.EntityManagerFactory;
import jakarta.servlet.http.HttpServletRequest;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.LockingTaskExecutor.Task;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import net.javacrumbs.shedlock.util.TrackingLockProviderWrapper;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.context.request.ServletWebRequest;
import org.springframework.web.filter.RequestContextFilter;

/** Tests of a Boot application's jobs that must pass with both providers. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
abstract class FencedJobs {
    Bank bank;

    abstract Bank newBank();

    /** Returns the application's provider, combined with a KeepAliveLockProvider. */
    abstract LockProvider keptAlive(Function<ExtensibleLockProvider, KeepAliveLockProvider> keepAlive);

    @BeforeAll
    void startBank() {
        bank = newBank();
    }

    @AfterAll
    void closeBank() {
        bank.close();
    }

    LockProvider provider() {
        return bank.bean(LockProvider.class);
    }

    void runTask(String name, Task task) throws Throwable {
        new DefaultLockingTaskExecutor(provider()).executeWithLock(task, job(name));
    }

    /** Withdraws 10. After the read, the lock expires, and another run deposits 500. */
    static void withdrawTooSlowly(Teller teller, long id) {
        teller.addAsJob(id, -10, () -> {
            LockExtender.extendActiveLock(Duration.ofMillis(1), Duration.ZERO);
            elsewhere(() -> {
                Rig.await("the next run", () -> teller.addAsJob(id, 500, NO_PAUSE) != null);
                return null;
            });
        });
    }

    @Test
    void fencesTheJobAndNothingAfterIt() {
        long id = bank.openAccount();
        String name = "accounts/" + id;

        bank.teller.addAsJob(id, 1, () -> {
            assertThat(bank.hasPassed(name)).isTrue();
            assertThat(elsewhere(() -> bank.teller.addAsJob(id, 500, NO_PAUSE))).isNull();
        });
        bank.teller.add(id, 1, () -> assertThat(bank.hasPassed(name)).isFalse());
        bank.teller.addAsJob(id, 1, NO_PAUSE);

        assertThat(bank.balance(id)).isEqualTo(103);
    }

    @Test
    void aJobInsertsItsRowBeforeItsFirstTransaction() throws Throwable {
        String name = Rig.lockName();
        bank.jdbc.execute("CREATE TABLE runs (job text PRIMARY KEY, count int)");
        bank.jdbc.queryForList("SELECT fencelock.protect('runs', ?, 'job', '{}')", name + "/");

        runTask(name + "/report", () -> {
            bank.jdbc.update("INSERT INTO runs VALUES ('report', 0) ON CONFLICT DO NOTHING");
            bank.bean(TransactionTemplate.class).execute(status -> bank.jdbc.update("UPDATE runs SET count = 1"));
        });

        assertThat(bank.jdbc.queryForObject("SELECT count FROM runs", Integer.class))
                .isOne();
    }

    @Test
    void aRequestUnderOpenInViewIsRefusedBeforeItTakesTheLock() throws Exception {
        var job = job(Rig.lockName(), Duration.ofHours(1), Duration.ofHours(1));
        var view = new OpenEntityManagerInViewInterceptor();
        view.setEntityManagerFactory(bank.bean(EntityManagerFactory.class));

        new RequestContextFilter().doFilter(new MockHttpServletRequest(), new MockHttpServletResponse(), (in, out) -> {
            var request = new ServletWebRequest((HttpServletRequest) in);
            view.preHandle(request);
            try {
                assertThatThrownBy(() -> provider().lock(job))
                        .isInstanceOf(UsageException.class)
                        .hasMessageContaining("spring.jpa.open-in-view=false");
            } finally {
                view.afterCompletion(request, null);
            }
        });

        provider().lock(job).orElseThrow().unlock(); // a lock that had been taken would stay for an hour
    }

    @Test
    void aRunThatOutlastsItsLockLosesNoUpdate() {
        long id = bank.openAccount();

        Throwable failure = catchThrowable(() -> withdrawTooSlowly(bank.teller, id));

        assertThat(failure).isInstanceOf(StaleException.class);
        assertThat(bank.balance(id)).isEqualTo(600);
        bank.teller.addAsJob(id, -10, NO_PAUSE); // the evicted thread is as good as new
        assertThat(bank.balance(id)).isEqualTo(590);
    }

    @Test
    void extendsInsideTheTransactionWithoutCommittingIt() {
        long id = bank.openAccount();
        Runnable writeAndExtend = () -> {
            bank.jdbc.update("UPDATE accounts SET balance = 0 WHERE id = ?", id);
            LockExtender.extendActiveLock(Duration.ofHours(1), Duration.ZERO);
            LockExtender.extendActiveLock(Duration.ofHours(2), Duration.ofHours(1));
            assertThat(bank.hasPassed("accounts/" + id)).isTrue();
            assertThat(elsewhere(() -> bank.balance(id))).isEqualTo(100);
        };

        bank.teller.addAsJob(id, 1, writeAndExtend);

        assertThat(bank.balance(id)).isEqualTo(101);
        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE))
                .as("a run within the hour")
                .isNull();
    }

    @Test
    void keepsTheLockAliveDuringTheTransaction() {
        long id = bank.openAccount();
        String name = "accounts/" + id;
        var timer = new ManualTimer();
        var extensions = new AtomicInteger();
        var job = job(name, Duration.ofHours(2), Duration.ZERO);
        LockProvider provider = keptAlive(inner -> new KeepAliveLockProvider(
                config -> inner.lock(config).map(lock -> new CountedLock(lock, extensions)), timer));

        new DefaultLockingTaskExecutor(provider)
                .executeWithLock(
                        (Runnable) () -> bank.teller.add(id, 1, () -> {
                            elsewhere(Executors.callable(timer.task));
                            assertThat(bank.hasPassed(name)).isTrue();
                        }),
                        job);

        assertThat(extensions).hasValue(1);
        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE)).isTrue();
        assertThat(bank.balance(id)).isEqualTo(102);
        timer.shutdownNow();
    }

    /** Counts the extensions that succeed, because KeepAliveLockProvider only logs those that fail. */
    private record CountedLock(SimpleLock lock, AtomicInteger extensions) implements SimpleLock {
        @Override
        public void unlock() {
            lock.unlock();
        }

        @Override
        public Optional<SimpleLock> extend(Duration atMostFor, Duration atLeastFor) {
            return lock.extend(atMostFor, atLeastFor).map(extended -> {
                extensions.incrementAndGet();
                return new CountedLock(extended, extensions);
            });
        }
    }

    /** Lets the test run the periodic task, which is otherwise due after 15 seconds at the earliest. */
    private static final class ManualTimer extends ScheduledThreadPoolExecutor {
        Runnable task;

        ManualTimer() {
            super(1);
        }

        @Override
        public ScheduledFuture<?> scheduleAtFixedRate(Runnable task, long delay, long period, TimeUnit unit) {
            this.task = task;
            return super.scheduleAtFixedRate(task, delay, period, unit);
        }

        // ShedLock 7.12 schedules each extension by itself.
        @Override
        public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
            this.task = task;
            return super.schedule(task, delay, unit);
        }
    }

    @Test
    void neitherExpiryNorAFailedExtensionEndsTheFence() throws Throwable {
        long id = bank.openAccount();
        String name = "accounts/" + id;

        runTask(name, () -> {
            LockExtender.extendActiveLock(Duration.ofMillis(1), Duration.ZERO);
            Rig.await("the next run", () -> elsewhere(() -> bank.teller.addAsJob(id, 500, NO_PAUSE)) != null);

            assertThatThrownBy(() -> LockExtender.extendActiveLock(Duration.ofHours(1), Duration.ZERO))
                    .isInstanceOf(LockExtender.LockCanNotBeExtendedException.class);
            assertThatThrownBy(() -> bank.teller.add(id, -10, NO_PAUSE)).isInstanceOf(StaleException.class);
        });

        bank.teller.add(id, 1, () -> assertThat(bank.hasPassed(name)).isFalse());
        assertThat(bank.balance(id)).isEqualTo(601);
    }

    @Test
    void aLockThatIsNeverUnlockedLeavesItsThreadUsable() throws Throwable {
        long id = bank.openAccount();
        String outside = Rig.lockName();
        String inside = Rig.lockName();
        Runnable isFree = () ->
                assertThat(bank.hasPassed(outside) || bank.hasPassed(inside)).isFalse();

        provider().lock(job(outside)).orElseThrow();
        bank.teller.add(id, 1, isFree);
        bank.teller.addAsJob(id, 1, isFree);

        runTask(Rig.lockName(), () -> provider().lock(job(inside)).orElseThrow());
        bank.teller.add(id, 1, isFree);
        bank.teller.addAsJob(id, 1, isFree);

        assertThat(bank.balance(id)).isEqualTo(104);
    }

    @Test
    void anotherThreadMayUnlock() {
        long id = bank.openAccount();

        elsewhere(() -> provider().lock(job("accounts/" + id))).orElseThrow().unlock();

        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE)).isTrue();
    }

    @Test
    void anUnlockByAnotherThreadLeavesOnlyTheRunningTaskFenced() throws Throwable {
        long id = bank.openAccount();
        var tracking = new TrackingLockProviderWrapper(provider());
        Task write = () -> bank.teller.add(id, 1, NO_PAUSE);
        Task overtaken = () -> {
            elsewhere(() -> {
                tracking.getActiveLocks().forEach(SimpleLock::unlock);
                return bank.teller.addAsJob(id, 500, NO_PAUSE);
            });
            assertThatThrownBy(write::call).isInstanceOf(StaleException.class);
            assertThatThrownBy(() -> runUnfencedTask(write)).isInstanceOf(StaleException.class);
        };

        new DefaultLockingTaskExecutor(tracking).executeWithLock(overtaken, job("accounts/" + id));

        write.call();
        runUnfencedTask(write);
        runTask("accounts/" + id, write);
        assertThat(bank.balance(id)).isEqualTo(603);
    }

    private static void runUnfencedTask(Task task) throws Throwable {
        new DefaultLockingTaskExecutor(any -> Optional.of(() -> {})).executeWithLock(task, job(Rig.lockName()));
    }

    @Test
    void aStaleJobStillUnlocksAnInnerOne() throws Throwable {
        long id = bank.openAccount();
        String outer = Rig.lockName();
        Task inner = () -> {
            bank.jdbc.update("UPDATE fencelock.fence SET token = token + 1 WHERE guard = ?", outer);
            assertThatThrownBy(() -> bank.teller.add(id, 1, NO_PAUSE)).isInstanceOf(StaleException.class);
        };

        runTask(outer, () -> runTask("accounts/" + id, inner));

        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE)).isTrue();
    }

    @Test
    void fencesAJobWhoseNameIsNotThatOfALock() throws Throwable {
        long id = bank.openAccount();
        Runnable isFenced =
                () -> assertThat(bank.hasPassed("%/Job%23run " + id)).isTrue();

        runTask("/Job#run " + id, () -> bank.teller.add(id, 1, isFenced));

        assertThat(bank.balance(id)).isEqualTo(101);
    }

    @Test
    void unlocksIfTheFenceIsMissing() {
        long id = bank.openAccount();
        bank.jdbc.execute("ALTER SCHEMA fencelock RENAME TO missing");
        try {
            assertThatThrownBy(() -> bank.teller.addAsJob(id, 1, NO_PAUSE))
                    .isInstanceOf(UsageException.class)
                    .hasMessageContaining("install");
        } finally {
            bank.jdbc.execute("ALTER SCHEMA missing RENAME TO fencelock");
        }

        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE)).isTrue();
        assertThat(bank.balance(id)).isEqualTo(101);
    }

    @Test
    void refusesAJobInsideATransactionBeforeItLocks() {
        long id = bank.openAccount();
        var forAnHour = job("accounts/" + id, Duration.ofHours(1), Duration.ofHours(1));

        assertThatThrownBy(() -> bank.teller.add(id, 1, () -> provider().lock(forAnHour)))
                .isInstanceOf(IllegalTransactionStateException.class)
                .hasMessageContaining("call the job outside a transaction");

        assertThat(bank.teller.addAsJob(id, 1, NO_PAUSE)).isTrue();
    }
}
