package io.github.fencelock.spring;

import static java.util.stream.Collectors.toMap;

import io.github.fencelock.ClientObserver;
import io.github.fencelock.LockedException;
import io.github.fencelock.UnavailableException;
import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.composite.CompositeMeterRegistry;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.stream.DoubleStream;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** The metrics of docs/reference/metrics.md, with the names, labels and buckets of the Go client. */
final class ClientMetrics implements ClientObserver, MeterBinder {
    private static final String PREFIX = "fencelock.client.";
    private static final Duration[] BUCKETS = DoubleStream.of(
                    .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 15, 60, 300)
            .mapToObj(seconds -> Duration.ofNanos(Math.round(seconds * 1e9)))
            .toArray(Duration[]::new);

    // The application's registry is added later, because its own beans may depend on the client.
    private final CompositeMeterRegistry registries = new CompositeMeterRegistry();

    private final Map<String, Counter> acquisitions =
            counters("acquisitions", "outcome", "acquired", "locked", "canceled", "unavailable", "failed");
    private final Map<String, Counter> losses = counters("losses", "cause", "deadline", "lease", "claim", "overdue");
    private final Map<String, Counter> renewals = counters("renewals", "outcome", "renewed", "failed");
    private final Map<String, Counter> refusals = counters("refused.operations", "reason", "stale", "not_held");
    private final Timer wait = timer("wait");
    private final Timer hold = timer("hold");
    private final Timer renewal = timer("renewal");

    /** Starts each counter at 0, because Prometheus sees no increase in a series that starts at 1. */
    private Map<String, Counter> counters(String name, String tag, String... values) {
        return Stream.of(values).collect(toMap(value -> value, value -> registries.counter(PREFIX + name, tag, value)));
    }

    private Timer timer(String name) {
        return Timer.builder(PREFIX + name).serviceLevelObjectives(BUCKETS).register(registries);
    }

    @Override
    public void bindTo(MeterRegistry registry) {
        registries.add(registry);
    }

    @Override
    public void acquired(Duration waited, @Nullable Exception failure) {
        acquisitions.get(outcomeOf(failure)).increment();
        if (failure == null) {
            wait.record(waited);
        }
    }

    private static String outcomeOf(@Nullable Exception failure) {
        return switch (failure) {
            case null -> "acquired";
            case LockedException _ -> "locked";
            case InterruptedException _ -> "canceled";
            case UnavailableException _ -> "unavailable";
            default -> "failed";
        };
    }

    @Override
    public void ended(Duration held, Cause cause) {
        hold.record(held);
        if (cause != Cause.RELEASE) {
            losses.get(cause.name().toLowerCase(Locale.ROOT)).increment();
        }
    }

    @Override
    public void renewed(Duration took, boolean success) {
        renewals.get(success ? "renewed" : "failed").increment();
        renewal.record(took);
    }

    @Override
    public void refused(boolean stale) {
        refusals.get(stale ? "stale" : "not_held").increment();
    }
}
