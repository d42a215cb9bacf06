package io.github.fencelock;

import com.grack.nanojson.JsonArray;
import com.grack.nanojson.JsonObject;
import io.github.fencelock.internal.Names;
import java.util.Base64;
import java.util.Collections;
import java.util.Iterator;
import java.util.Optional;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.jspecify.annotations.Nullable;

/** Reads records without their locks, and without a session. */
final class Peeks {
    private final Client client;

    Peeks(Client client) {
        this.client = client;
    }

    Optional<byte[]> one(String name, String key) throws InterruptedException {
        Names.check(name);
        RecordStore.checkKey(key);

        Response response = send(new ApiRequest("GET", "peek/" + name).with("key", key), name::equals);
        if (response.is("not-found")) {
            return Optional.empty();
        }
        if (response.status() != 200) {
            throw response.error();
        }
        return Optional.of(response.body());
    }

    Stream<LockRecord> all(String prefix) {
        RecordStore.checkText("a prefix", prefix);
        client.sessions.checkOpen();
        return StreamSupport.stream(new Listing(prefix), false);
    }

    private Response send(ApiRequest request, Predicate<String> locks) throws InterruptedException {
        client.prepare();
        LongSupplier left = Moment.countdown(RecordStore.TIMEOUT_MILLIS);
        client.cluster.undecided.await(locks, left);
        return client.cluster.send(request, left);
    }

    /** Reads each page when its first record is needed. The cursor keeps them all at one revision. */
    private final class Listing extends Spliterators.AbstractSpliterator<LockRecord> {
        private final String prefix;
        private Iterator<Object> page = Collections.emptyIterator();
        private @Nullable String cursor = ""; // empty before the first page, and null after the last

        Listing(String prefix) {
            super(Long.MAX_VALUE, Spliterator.ORDERED | Spliterator.NONNULL);
            this.prefix = prefix;
        }

        @Override
        public boolean tryAdvance(Consumer<? super LockRecord> action) {
            while (!page.hasNext()) {
                if (cursor == null) {
                    return false;
                }
                readPage(cursor);
            }

            JsonObject record = (JsonObject) page.next();
            byte[] value = Base64.getDecoder().decode(record.getString("value", ""));
            action.accept(new LockRecord(record.getString("lock"), record.getString("key"), value));
            return true;
        }

        private void readPage(String after) {
            ApiRequest request = new ApiRequest("GET", "peek").with("prefix", prefix);
            if (!after.isEmpty()) {
                request.with("after", after);
            }

            Response response;
            try {
                response = send(request, lock -> after.isEmpty() && lock.startsWith(prefix));
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
                throw new FencelockException("interrupted while listing the records under " + prefix, e);
            }
            if (response.is("invalid-name")) {
                throw new IllegalArgumentException(response.detail());
            }
            if (response.status() != 200) {
                throw response.error();
            }

            JsonObject answer = response.json();
            page = answer.getArray("records", new JsonArray()).iterator();
            cursor = answer.getString("next");
        }
    }
}
