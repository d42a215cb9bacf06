package io.github.fencelock.spring;

import static io.github.fencelock.Rig.TIMEOUT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.grack.nanojson.JsonObject;
import io.github.fencelock.Fencelock;
import io.github.fencelock.LostAtEndException;
import io.github.fencelock.Rig;
import io.github.fencelock.spring.bank.Bank;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

@SpringBootTest(
        classes = Bank.class,
        webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT,
        properties = {
            "fencelock.sql.enabled=false",
            "management.endpoints.web.exposure.include=health,prometheus",
            "management.endpoint.health.probes.enabled=true"
        })
class FencelockActuatorAutoConfigurationTest {
    private static final Database DATABASE = Database.create("postgresql");
    private static final JsonObject PROXY = Rig.control("/proxies", Map.of());

    @Value("http://127.0.0.1:${local.server.port}/actuator/")
    String actuator;

    @DynamicPropertySource
    static void properties(DynamicPropertyRegistry properties) {
        properties.add("spring.datasource.url", DATABASE::url);
        properties.add("fencelock.endpoints", () -> PROXY.getString("url"));
    }

    private String get(String path) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(actuator + path)).build();
        return HttpClient.newHttpClient().send(request, BodyHandlers.ofString()).body();
    }

    @Test
    void anOutageFailsTheHealthButNotTheProbes() throws Exception {
        assertThat(get("health")).contains("UP");

        String rules = PROXY.getString("control") + "/rules";
        Rig.http("POST", rules, Map.of("fault", "refuse", "method", "GET"));
        try {
            assertThat(get("health")).contains("DOWN");
            assertThat(get("health/liveness")).contains("UP");
            assertThat(get("health/readiness")).contains("UP");
        } finally {
            Rig.http("DELETE", rules, Map.of());
        }

        assertThat(get("health")).as("the health after the outage").contains("UP");
    }

    @Test
    void theMetricsHaveTheNamesOfTheGoClient(@Autowired Fencelock locks) throws Exception {
        String name = Rig.lockName();
        locks.runWithLock(name, TIMEOUT, lock -> {
            assertThat(locks.unfenced().tryLock(name)).isEmpty();
            Rig.await("a renewal", () -> !get("prometheus").contains("{outcome=\"renewed\"} 0"));
        });
        assertThatThrownBy(() -> locks.runWithLock(name, TIMEOUT, Rig::breakLock))
                .isInstanceOf(LostAtEndException.class);

        String metrics = get("prometheus");
        assertThat(metrics)
                .contains(
                        "fencelock_client_acquisitions_total{outcome=\"acquired\"} 2",
                        "fencelock_client_acquisitions_total{outcome=\"locked\"} 1",
                        "fencelock_client_losses_total{cause=\"claim\"} 1",
                        "fencelock_client_losses_total{cause=\"deadline\"} 0",
                        "fencelock_client_wait_seconds_bucket{le=\"0.0025\"}",
                        "fencelock_client_hold_seconds_count 2");

        var documented = Pattern.compile("\\| `(fencelock_client_(?!update|waiters)\\w+)` \\| (\\w+)")
                .matcher(Files.readString(Path.of("../../../docs/reference/metrics.md")))
                .results()
                .map(row -> "# TYPE " + row.group(1) + " " + row.group(2));
        assertThat(metrics).contains(documented.toList());
    }

    @Test
    void bothNeedActuatorAndAClient() {
        var application = new ApplicationContextRunner()
                .withConfiguration(AutoConfigurations.of(
                        FencelockAutoConfiguration.class, FencelockActuatorAutoConfiguration.class));
        var withoutActuator = application.withClassLoader(new FilteredClassLoader("org.springframework.boot.actuate"));

        for (var runner : List.of(withoutActuator, application.withPropertyValues("fencelock.endpoints="))) {
            runner.run(context -> assertThat(context)
                    .doesNotHaveBean("fencelockHealthIndicator")
                    .doesNotHaveBean("fencelockMetrics"));
        }
    }
}
