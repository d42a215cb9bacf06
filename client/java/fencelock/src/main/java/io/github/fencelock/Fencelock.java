package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.nio.file.Path;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import java.util.stream.BaseStream;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/**
 * A client of one cluster. It is safe for concurrent use, so create one for the process and share it.
 *
 * <pre>{@code
 * Fencelock locks = Fencelock.fromEnvironment().build();
 * locks.withLock("accounts/42", Duration.ofSeconds(30), lock -> withdraw(lock, 10));
 * }</pre>
 *
 * <p>If no member answers, a call takes up to five seconds longer than its wait, and throws {@link UnavailableException}.
 * An invalid name causes an {@link IllegalArgumentException}, and a closed client an {@link IllegalStateException}.
 */
public final class Fencelock implements AutoCloseable {
    // How many of this client's waiters for one lock are in the cluster's queue, where each costs a connection.
    private static final int MAX_QUEUED = 4;

    private final Cluster cluster;
    private final Sessions sessions;
    private final String owner;
    private final @Nullable LockInterceptor interceptor;
    private final Map<String, LocalQueue> queues = new ConcurrentHashMap<>(); // only of locks that have waiters
    private final ThreadLocal<@Nullable Set<String>> entered = new ThreadLocal<>(); // the locks of withLock's callers

    private record LocalQueue(Semaphore places, int waiters) {}

    private Fencelock(Builder builder) {
        Settings settings = Settings.resolve(builder.endpoints, builder.credentials, builder.tls, builder.environment);
        Threads threads = new Threads();
        Transport transport = new Transport(threads, settings.credentials(), settings.tls());
        this.cluster = new Cluster(settings.members(), transport, threads);
        this.sessions = new Sessions(cluster, builder.ttl.toSeconds());
        this.owner = builder.owner != null ? builder.owner : Settings.defaultOwner();
        this.interceptor = builder.interceptor;
    }

    /** Returns a builder that ignores the environment. */
    public static Builder builder() {
        return new Builder(Map.of());
    }

    /**
     * Returns a builder that takes the endpoints, the login and the certificates from the environment, unless you set them.
     *
     * <p>The variables are those of the other clients: {@code FENCELOCK_HTTP}, {@code FENCELOCK_TLS_DIR}, and
     * {@code FENCELOCK_CLIENT_USER}, {@code _PASSWORD}, {@code _JWT_FILE}, {@code _CACERT}, {@code _CERT} and {@code _KEY}.
     */
    public static Builder fromEnvironment() {
        return new Builder(System.getenv());
    }

    /** Runs work under a lock that has no limits. See {@link #withLock(String, LockOptions, Work)}. */
    public <T extends @Nullable Object, E extends Exception> T withLock(
            String name, Duration wait, Work<HeldLock, T, E> work) throws E, InterruptedException {
        return withLock(name, LockOptions.waitAtMost(wait), work);
    }

    /**
     * Acquires a lock, runs work on this thread, releases the lock, and returns the work's result. If no member
     * responds to the release, it returns normally, even if the lock was broken in the meantime.
     *
     * @throws E if the work throws it; if the lock was lost too, that is attached as a suppressed exception
     * @throws LockedException if someone else held the lock until the wait ended
     * @throws LostAtEndException if the work returned, but the lock had been lost by then
     * @throws IllegalStateException if the work returns an unfinished future, a stream or a {@link Flow.Publisher},
     *     which would run without the lock; the types of Reactor and RxJava are not recognized
     */
    public <T extends @Nullable Object, E extends Exception> T withLock(
            String name, LockOptions options, Work<HeldLock, T, E> work) throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        HeldLock lock = lock(name, options);
        T result;
        try {
            result = run(lock, work);
        } catch (Throwable failure) {
            LostException loss = lock.release();
            if (loss != null) {
                failure.addSuppressed(loss);
            }
            throw failure;
        }
        lock.close();
        return result;
    }

    private <T extends @Nullable Object, E extends Exception> T run(HeldLock lock, Work<HeldLock, T, E> work) throws E {
        Set<String> names = Objects.requireNonNullElseGet(entered.get(), HashSet::new);
        names.add(lock.name());
        entered.set(names);
        try (LockInterceptor.Scope scope = interceptor == null ? null : interceptor.enter(lock)) {
            T result = work.run(lock);
            if (result != null && isUnfinished(result)) {
                throw new IllegalStateException("the work under " + lock.name() + " returned a "
                        + result.getClass().getName() + ", which would run without the lock: wait for it in the work");
            }
            return result;
        } finally {
            names.remove(lock.name());
            if (names.isEmpty()) {
                entered.remove();
            }
        }
    }

    private static boolean isUnfinished(Object result) {
        if (result instanceof CompletionStage<?> stage) {
            return !stage.toCompletableFuture().isDone();
        }
        if (result instanceof Future<?> future) {
            return !future.isDone();
        }
        return result instanceof BaseStream || result instanceof Flow.Publisher;
    }

    /** Acquires a lock that has no limits. See {@link #lock(String, LockOptions)}. */
    public HeldLock lock(String name, Duration wait) throws InterruptedException {
        return lock(name, LockOptions.waitAtMost(wait));
    }

    /**
     * Acquires a lock, which you must close. Otherwise it is renewed until it reaches a limit, or the client is closed.
     *
     * @throws LockedException if someone else held the lock until the wait ended
     * @throws ReentrantException if this thread would wait for a lock whose {@code withLock} it is inside
     * @throws InterruptedException if the thread is interrupted; it leaves no claim on the lock
     */
    public HeldLock lock(String name, LockOptions options) throws InterruptedException {
        admit(name);
        Set<String> names = entered.get();
        if (options.waitMillis > 0 && names != null && names.contains(name)) {
            throw new ReentrantException(
                    "this thread holds " + name + ", and locks are not reentrant: pass the lock to the inner code");
        }
        LongSupplier waitLeft = Moment.countdown(options.waitMillis);
        LongSupplier answerLeft = Moment.countdown(options.waitMillis + Cluster.ANSWER_MILLIS);
        LocalQueue queue = queues.merge(
                name,
                new LocalQueue(new Semaphore(MAX_QUEUED, true), 1),
                (old, first) -> new LocalQueue(old.places, old.waiters + 1));
        boolean hasPlace = false;
        try {
            // If this times out in the local queue, one attempt still finds out who holds the lock.
            hasPlace = queue.places.tryAcquire(waitLeft.getAsLong(), MILLISECONDS);
            HeldLock lock = null;
            while (lock == null) {
                lock = sessions.newClaim(name, answerLeft).acquire(owner, options, waitLeft, answerLeft);
            }
            return lock;
        } finally {
            queue.places.release(hasPlace ? 1 : 0);
            queues.compute(name, (key, old) -> old.waiters == 1 ? null : new LocalQueue(old.places, old.waiters - 1));
        }
    }

    /** Acquires a lock, which you must close, or returns nothing if someone holds it. An outage is an exception. */
    public Optional<HeldLock> tryLock(String name) throws InterruptedException {
        try {
            return Optional.of(lock(name, Duration.ZERO));
        } catch (LockedException e) {
            return Optional.empty();
        }
    }

    /** Acquires a lock for up to 7 days, or returns nothing if someone holds it. An outage is an exception. */
    public Optional<Hold> tryHold(String name, Duration time) throws InterruptedException {
        Hold.checkTime(time);
        admit(name);
        cluster.requireSingleCluster();
        return Hold.tryAcquire(cluster, name, time, owner);
    }

    private void admit(String name) {
        Holder.checkName(name);
        sessions.checkOpen();
        if (interceptor != null) {
            interceptor.beforeLock(name);
        }
    }

    /**
     * Releases all locks except holds, and makes all waiters fail. It does not wait for work that is still running, so close
     * the client last. It takes at most five seconds, and further calls do nothing.
     */
    @Override
    public void close() {
        sessions.close();
        cluster.transport.close();
    }

    /** The settings of a client. */
    public static final class Builder {
        private final Map<String, String> environment;
        private @Nullable List<String> endpoints;
        private Duration ttl = Duration.ofSeconds(15);
        private @Nullable String owner;
        private @Nullable Credentials credentials;
        private @Nullable Supplier<SSLContext> tls;
        private @Nullable LockInterceptor interceptor;

        Builder(Map<String, String> environment) {
            this.environment = environment;
        }

        /** Sets the URLs of all members, such as {@code http://a:2382}. The default is {@code 127.0.0.1:2382}. */
        public Builder endpoints(String... urls) {
            return endpoints(List.of(urls));
        }

        /** Sets the URLs of all members from a list. */
        public Builder endpoints(List<String> urls) {
            this.endpoints = List.copyOf(urls);
            return this;
        }

        /** Sets how long locks outlast a process that dies or pauses: 2 to 60 whole seconds, and 15 by default. */
        public Builder ttl(Duration ttl) {
            if (ttl.toSeconds() < 2 || ttl.toSeconds() > 60 || ttl.toNanosPart() != 0) {
                throw new IllegalArgumentException("the TTL must be 2 to 60 whole seconds, not " + ttl);
            }
            this.ttl = ttl;
            return this;
        }

        /** Sets the name under which others see this client's locks. The default is the host name and the process ID. */
        public Builder owner(String owner) {
            if (owner.isEmpty() || owner.getBytes(UTF_8).length > 255) {
                throw new IllegalArgumentException("the owner must have 1 to 255 bytes");
            }
            this.owner = owner;
            return this;
        }

        /** Logs in with a password. */
        public Builder login(String user, String password) {
            Settings.require(!(credentials instanceof JwtFile), Settings.TWO_LOGINS);
            this.credentials = Credentials.password(user, password);
            return this;
        }

        /** Logs in with the JWT in a file, such as a service account's in Kubernetes. The file may be rotated. */
        public Builder jwtFile(Path file) {
            Settings.require(credentials == null || credentials instanceof JwtFile, Settings.TWO_LOGINS);
            this.credentials = new JwtFile(file);
            return this;
        }

        /** Uses TLS, and trusts the CA in a PEM file. The file is loaded again when it changes. */
        public Builder tls(Path ca) {
            return tls(new PemFiles(Objects.requireNonNull(ca, "ca"), null, null));
        }

        /**
         * Uses TLS with a client certificate, from PEM files such as those that {@code fencelock cert create} writes. They
         * are loaded again when they change.
         */
        public Builder tls(Path ca, Path certificate, Path key) {
            return tls(new PemFiles(Objects.requireNonNull(ca, "ca"), certificate, key));
        }

        /**
         * Uses TLS with a context of your own. The supplier is called for each request, so it must be quick. It must return
         * the same instance until the certificates change, because each new one needs new connections.
         */
        public Builder tls(Supplier<SSLContext> context) {
            this.tls = Objects.requireNonNull(context, "context");
            return this;
        }

        /** Sets the hook with which a framework takes part in locking. */
        public Builder interceptor(LockInterceptor interceptor) {
            this.interceptor = Objects.requireNonNull(interceptor, "interceptor");
            return this;
        }

        /**
         * Creates the client, which does not connect until it is used.
         *
         * @throws IllegalArgumentException if the settings or the variables are invalid, or contradict each other
         */
        public Fencelock build() {
            return new Fencelock(this);
        }
    }
}
