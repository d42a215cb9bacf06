package io.github.fencelock.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/**
 * The properties {@code fencelock.*}. The comments of the components become their descriptions in an IDE.
 *
 * @param endpoints URLs of all members. Defaults to FENCELOCK_HTTP. Without any, the application has no client.
 * @param ttl How long locks outlast a process that dies or pauses: 2 to 60 seconds.
 * @param owner Name under which others see this application's locks. Defaults to the host name and the process ID.
 * @param username User who logs in with the password, or else with the certificate. Defaults to FENCELOCK_CLIENT_USER.
 * @param password Password of that user. Defaults to FENCELOCK_CLIENT_PASSWORD.
 * @param jwtFile Path of a file with a JWT, to log in without a password. Defaults to FENCELOCK_CLIENT_JWT_FILE.
 */
@ConfigurationProperties("fencelock")
record FencelockProperties(
        @Nullable List<String> endpoints,

        @DefaultValue("15s") @DurationUnit(ChronoUnit.SECONDS)
        Duration ttl,

        @Nullable String owner,
        @Nullable String username,
        @Nullable String password,
        @Nullable String jwtFile,
        @DefaultValue Ssl ssl,
        @DefaultValue Sql sql) {

    /**
     * The properties {@code fencelock.ssl.*}.
     *
     * @param bundle SSL bundle with the cluster's CA and any client certificate. Defaults to the files that
     *     FENCELOCK_TLS_DIR and the related variables name.
     */
    record Ssl(@Nullable String bundle) {}

    /**
     * The properties {@code fencelock.sql.*}.
     *
     * @param enabled Whether transactions under a lock are fenced.
     * @param schema Schema of the fence in PostgreSQL, if it was installed with --schema.
     * @param transactionManager Bean name of the manager whose transactions are fenced. Defaults to the one that a
     *     transactional method uses if it names none.
     * @param dataSource Bean name of that manager's DataSource. Defaults to the only or the primary one.
     */
    record Sql(
            @DefaultValue("true") boolean enabled,
            @Nullable String schema,
            @Nullable String transactionManager,
            @Nullable String dataSource) {}
}
