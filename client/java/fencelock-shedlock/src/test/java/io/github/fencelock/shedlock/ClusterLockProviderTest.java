package io.github.fencelock.shedlock;

import static io.github.fencelock.shedlock.Bank.job;
import static java.time.Duration.ZERO;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
import io.github.fencelock.Fencelock;
import io.github.fencelock.Rig;
import io.github.fencelock.UnavailableException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** The contract of LockProvider and SimpleLock, as ShedLock documents it. */
@Execution(ExecutionMode.CONCURRENT)
class ClusterLockProviderTest {
    private static final Duration SHORT = Duration.ofSeconds(3);
    private static final Duration HOUR = Duration.ofHours(1);
    private static final Fencelock CLIENT = Rig.client().build();

    private final LockProvider provider = ClusterLockProvider.withoutFence(CLIENT);
    private final String name = Rig.lockName();

    @AfterAll
    static void closeClient() {
        CLIENT.close();
    }

    private SimpleLock lock(Duration atMost, Duration atLeast) {
        return provider.lock(job(name, atMost, atLeast)).orElseThrow();
    }

    private boolean isFree() {
        Optional<SimpleLock> lock = provider.lock(job(name));
        lock.ifPresent(SimpleLock::unlock);
        return lock.isPresent();
    }

    private void assertFreeOnlyAfter(Instant time) throws Exception {
        Rig.await("the lock is free", this::isFree);
        assertThat(Instant.now()).isAfterOrEqualTo(time);
    }

    /** Returns the TTL of the lock's holder, as the cluster has it. */
    private Duration ttl() {
        var lock = (JsonObject) Rig.http("GET", Rig.endpoints().get(0) + "/v1/locks/" + name, Map.of());
        return Duration.ofSeconds(lock.getArray("holders").getObject(0).getLong("ttl_seconds"));
    }

    @Test
    void excludesEverybodyUntilTheUnlock() {
        SimpleLock lock = lock(HOUR, ZERO);
        assertThat(isFree()).isFalse();

        lock.unlock();

        assertThat(isFree()).isTrue();
    }

    @Test
    void expiresAfterLockAtMostFor() throws Exception {
        Instant start = Instant.now();
        lock(SHORT, ZERO);

        assertFreeOnlyAfter(start.plus(SHORT));
    }

    @Test
    void keepsALockForLongerThanAMinute() {
        SimpleLock lock = lock(Duration.ofDays(7), ZERO);

        assertThat(ttl()).isEqualTo(Duration.ofDays(7));
        lock.unlock();
        assertThatIllegalArgumentException()
                .isThrownBy(() -> lock(Duration.ofDays(8), ZERO))
                .withMessageContaining("7 days");
    }

    @Test
    void lockAtLeastForOutlastsTheClient() throws Exception {
        Instant start = Instant.now();
        try (Fencelock client = Rig.client().build()) {
            ClusterLockProvider.withoutFence(client)
                    .lock(job(name, HOUR, SHORT))
                    .orElseThrow()
                    .unlock();
        }

        assertFreeOnlyAfter(start.plus(SHORT));
    }

    @Test
    void lockAtLeastForCountsFromTheStartOfTheJob() {
        var longAgo = new LockConfiguration(Instant.now().minus(HOUR), name, HOUR.multipliedBy(2), HOUR);

        provider.lock(longAgo).orElseThrow().unlock();

        assertThat(isFree()).isTrue();
    }

    @Test
    void anExtensionReplacesBothTimes() throws Exception {
        SimpleLock lock = lock(HOUR, HOUR);
        Instant start = Instant.now();

        SimpleLock extended = lock.extend(HOUR.multipliedBy(2), SHORT).orElseThrow();

        assertThat(ttl()).isEqualTo(HOUR.multipliedBy(2));
        extended.unlock();
        assertFreeOnlyAfter(start.plus(SHORT));
    }

    @Test
    void anExpiredLockLeavesItsSuccessorAlone() throws Exception {
        SimpleLock expired = lock(Duration.ofMillis(100), ZERO);
        Rig.await("the next run", () -> provider.lock(job(name)).isPresent());

        assertThat(expired.extend(HOUR, ZERO)).isEmpty();
        expired.unlock();

        assertThat(isFree()).isFalse();
    }

    @Test
    void aLockIsSpentByAnUnlockOrAnExtension() {
        SimpleLock first = lock(HOUR, ZERO);
        SimpleLock second = first.extend(HOUR, ZERO).orElseThrow();
        assertThatIllegalStateException().isThrownBy(first::unlock);
        assertThat(isFree()).isFalse();

        second.unlock();

        assertThatIllegalStateException().isThrownBy(second::unlock);
        assertThatIllegalStateException().isThrownBy(() -> second.extend(HOUR, ZERO));
    }

    @Test
    void anInterruptedJobUnlocks() {
        SimpleLock lock = lock(HOUR, Duration.ofMinutes(5));

        Thread.currentThread().interrupt();
        lock.unlock();

        assertThat(Thread.interrupted()).isTrue();
        assertThat(ttl()).isLessThanOrEqualTo(Duration.ofMinutes(5));
    }

    @Test
    void aLockCanBeUnlockedAfterAnExtensionHasThrown() {
        SimpleLock lock = lock(HOUR, ZERO);

        Thread.currentThread().interrupt();
        assertThatThrownBy(() -> lock.extend(HOUR, ZERO)).hasCauseInstanceOf(InterruptedException.class);
        assertThat(Thread.interrupted()).isTrue();
        assertThat(isFree()).isFalse();

        lock.unlock();
        assertThat(isFree()).isTrue();
    }

    @Test
    void aFailedUnlockCanBeRepeated() {
        JsonObject proxy = Rig.control("/proxies", Map.of());
        String rules = proxy.getString("control") + "/rules";
        try (Fencelock client = Rig.client().endpoints(proxy.getString("url")).build()) {
            SimpleLock lock =
                    ClusterLockProvider.withoutFence(client).lock(job(name)).orElseThrow();
            Rig.http("POST", rules, Map.of("fault", "refuse", "status", 401, "body", "{\"detail\": \"expired\"}"));
            assertThatThrownBy(lock::unlock).isInstanceOf(LockException.class);

            Rig.http("DELETE", rules, Map.of());
            assertThatNoException().isThrownBy(lock::unlock);
            assertThat(isFree()).isTrue();
        }
    }

    @Test
    void anOutageIsAnException() {
        JsonObject proxy = Rig.control("/proxies", Map.of());
        try (Fencelock client =
                Fencelock.builder().endpoints(proxy.getString("url")).build()) {
            LockProvider cutOff = ClusterLockProvider.withoutFence(client);
            SimpleLock lock = cutOff.lock(job(name)).orElseThrow();
            Rig.http("DELETE", proxy.getString("control"), Map.of());

            assertThatThrownBy(() -> cutOff.lock(job(Rig.lockName())))
                    .isInstanceOf(LockException.class)
                    .hasCauseInstanceOf(UnavailableException.class);
            assertThatThrownBy(() -> lock.extend(HOUR, ZERO)).isInstanceOf(LockException.class);
        }
    }

    @Test
    void differentJobsHaveDifferentLocks() {
        List<String> jobs = List.of("Job#run", "Job%23run", "two words", "two+words", "größe?", "", "@seal");

        List<SimpleLock> locks = jobs.stream()
                .map(suffix -> provider.lock(job(name + "/" + suffix)).orElseThrow(() -> new AssertionError(suffix)))
                .toList();

        locks.forEach(SimpleLock::unlock);
        assertThat(LockNames.of("reports/daily at 5.30")).isEqualTo("reports/daily at 5.30");
    }
}
