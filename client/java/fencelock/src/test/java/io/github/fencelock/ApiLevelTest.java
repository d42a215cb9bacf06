package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.net.URI;
import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Tests the errors for a request that is not understood. */
class ApiLevelTest extends UpdateTestBase {
    private void refuse(String path, int status, String body) {
        Rig.http(
                "POST",
                proxy.control() + "/rules",
                Map.of("fault", "refuse", "path", path, "status", status, "body", body));
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            true  | 404 | 404 page not found                     | UnavailableException | the member at %s is too old for this request (unexpected response with status 404: 404 page not found): upgrade the members before their clients
            true  | 400 | {"type": "#body", "detail": "a field"} | FencelockException   | the member at %s is too old for this request (a field): upgrade the members before their clients
            false | 405 | Method Not Allowed                     | UnavailableException | the member at %s knows this request, so something in between, such as a proxy, does not pass its path on
            false | 400 | {"type": "#body", "detail": "a field"} | FencelockException   | a field
            """)
    void theErrorSaysWhoHasNotUnderstood(boolean old, int status, String body, String type, String message)
            throws Exception {
        proxied.peek(first, "balance");
        if (old) { // it has been rolled back since the client first asked
            refuse("/v1/cluster", 200, "{\"id\": \"1\"}");
        }
        refuse(READ, status, body);

        assertThatThrownBy(() -> proxied.update(first, Duration.ZERO, tx -> add(tx, 1)))
                .isExactlyInstanceOf(Class.forName("io.github.fencelock." + type))
                .hasMessageStartingWith(message, URI.create(proxy.url()).getAuthority());
    }
}
