package io.github.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * Remembers the address of one host, for the time when its name cannot be looked up.
 *
 * <p>HttpClient looks the name up for each request, even if it has an open connection, and the JVM remembers a failure
 * for ten seconds, which is enough to lose a session. So the name is looked up here first, normally in the JVM's cache.
 * If that fails or takes long, the request goes to the last known address.
 *
 * <p>Otherwise the request uses the name, because HttpClient takes the Host header from the URL, and a proxy may need
 * it.
 */
final class Resolver {
    private static final Pattern LITERAL = Pattern.compile("[\\d.]+|\\[.*]");

    // Both are below the delay of a duplicate, which thus never runs into the same stalled lookup as its original.
    private static final long REUSE_MILLIS = 100;
    private static final long WAIT_MILLIS = 200;

    /** Looks up a name, as {@link InetAddress#getByName} does. */
    interface NameService {
        InetAddress lookUp(String host) throws UnknownHostException;
    }

    private static final class Lookup {
        final Moment began = Moment.now();
        final CountDownLatch done = new CountDownLatch(1);
        volatile @Nullable String failure = "no answer"; // null once it has succeeded
    }

    private final String host;
    private final boolean literal;
    private final NameService names;
    private final Executor executor;

    private @Nullable Lookup latest; // guarded by this
    private volatile @Nullable InetAddress known;
    private volatile @Nullable String failure;

    Resolver(String host, NameService names, Executor executor) {
        this.host = host;
        this.literal = LITERAL.matcher(host).matches();
        this.names = names;
        this.executor = executor;
    }

    /** Returns the address to use instead of the name, or null if the name works or no address is known. */
    @Nullable
    InetAddress fallback() throws InterruptedException {
        if (literal) {
            return null;
        }

        Lookup lookup = currentLookup();
        lookup.done.await(WAIT_MILLIS - lookup.began.age(), MILLISECONDS);

        String reason = lookup.failure;
        failure = reason == null ? null : "the lookup of " + host + " failed (" + reason + ")";
        return reason == null ? null : known;
    }

    /** Returns why the name did not work for the latest request, or null if it did. */
    @Nullable
    String failure() {
        return failure;
    }

    /** Starts a lookup, unless one is recent or still running. A lookup cannot be interrupted. */
    private synchronized Lookup currentLookup() {
        if (latest != null && (latest.done.getCount() > 0 || latest.began.age() < REUSE_MILLIS)) {
            return latest;
        }

        Lookup lookup = new Lookup();
        executor.execute(() -> {
            try {
                known = names.lookUp(host);
                lookup.failure = null;
            } catch (UnknownHostException e) {
                lookup.failure = e.toString();
            } finally {
                lookup.done.countDown();
            }
        });
        latest = lookup;
        return lookup;
    }
}
