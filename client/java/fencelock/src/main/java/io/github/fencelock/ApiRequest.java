package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonWriter;
import java.math.BigDecimal;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpRequest;
import java.util.HashMap;
import java.util.Map;
import java.util.StringJoiner;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongSupplier;

/** A request to the HTTP API, and what has become of its attempts. */
final class ApiRequest {
    private final String method;
    private final String path;
    private final StringJoiner query = new StringJoiner("&");
    final Map<String, String> headers = new HashMap<>();
    byte[] body = {};

    LongSupplier waitMillis = () -> 0; // how long a member may hold back its response to the next attempt
    boolean mayLinger = true; // an attempt does no harm if it finishes after another one has been answered
    boolean urgent; // it is a renewal, which nothing in the application may delay
    boolean anonymous; // it needs no login
    final AtomicInteger unanswered = new AtomicInteger(); // the attempts whose effect is unknown

    /** The path is below /v1/, and not escaped. */
    ApiRequest(String method, String path) {
        this.method = method;
        this.path = "/v1/" + escape(path).replace("%2F", "/");
    }

    /** Creates a request about a holder's lock, which carries its sequencer. */
    ApiRequest(String method, String resource, TokenHolder holder) {
        this(method, resource + "/" + holder.name());
        headers.put("Fencing-Token", holder.sequencer());
    }

    ApiRequest with(String parameter, Object value) {
        query.add(parameter + "=" + escape(value.toString()));
        return this;
    }

    ApiRequest withJson(Map<String, ?> object) {
        headers.put("Content-Type", "application/json");
        body = JsonWriter.string(object).getBytes(UTF_8);
        return this;
    }

    HttpRequest.Builder to(URI member, long waitMillis) {
        StringJoiner parameters =
                new StringJoiner("&", "?", "").setEmptyValue("").merge(query);
        if (waitMillis > 0) {
            parameters.add("wait=" + seconds(waitMillis));
        }

        HttpRequest.Builder builder = HttpRequest.newBuilder(URI.create(member + path + parameters));
        headers.forEach(builder::header);
        return builder.method(method, HttpRequest.BodyPublishers.ofByteArray(body));
    }

    long nextWaitMillis() {
        return Math.max(waitMillis.getAsLong(), 0);
    }

    boolean isRead() {
        return method.equals("GET") || path.equals("/v1/update/read");
    }

    boolean isClaim() {
        return method.equals("POST") && path.startsWith("/v1/locks/");
    }

    boolean opensSession() {
        return path.equals("/v1/sessions");
    }

    boolean isForRecord() {
        return path.startsWith("/v1/kv/") || path.equals("/v1/commit") || path.startsWith("/v1/update/");
    }

    /** Reports whether a member's 200 response is the bare value of a record, without the revision of its fence. */
    boolean isPeek() {
        return path.startsWith("/v1/peek/");
    }

    /** Returns a field that a member's 200 response to this request always has, unless it is a record. */
    String expectedField() {
        if (path.equals("/v1/cluster")) {
            return "id";
        }
        if (path.equals("/v1/update/read")) {
            return "snapshot";
        }
        if (path.equals("/v1/peek")) {
            return "records";
        }
        if (isRead() && path.startsWith("/v1/locks/")) {
            return "holders";
        }
        return path.startsWith("/v1/sessions") ? "session" : "token";
    }

    static String seconds(long millis) {
        return BigDecimal.valueOf(millis, 3).stripTrailingZeros().toPlainString();
    }

    private static String escape(String text) {
        return URLEncoder.encode(text, UTF_8).replace("+", "%20");
    }
}
