package io.github.fencelock;

import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;

/**
 * The warning of misspelled environment variables. The patterns are copies of those in the Go package internal/envvars,
 * which explains them.
 */
final class Variables {
    private static final Pattern KNOWN = Pattern.compile("^FENCELOCK_("
            + "CLIENT_(ENDPOINTS|NAMESPACE|REQUEST_TIMEOUT|TTL|OWNER)|"
            + "CLIENT_(USER|PASSWORD|JWT_FILE|CACERT|CERT|KEY)|"
            + "HTTP|TLS_DIR|CONFIG|OUTPUT|NEW_PASSWORD|SQL_SCHEMA|"
            + "LOCK|TOKEN|SEQUENCERS?|SESSIONS|TICK|"
            + "ENDPOINTS(_[0-9]+_?)?|TTL|OWNER|USERNAME|PASSWORD|JWT_?FILE|SSL_BUNDLE|"
            + "SQL_(ENABLED|TRANSACTION_?MANAGER|DATA_?SOURCE)|"
            + "BIN|IMAGE|VERSION|TEST_.+"
            + ")$");
    private static final Pattern SERVICE = Pattern.compile("^[^=]+_("
            + "SERVICE_HOST=|SERVICE_PORT(_[^=]+)?=|"
            + "PORT=(tcp|udp|sctp)://|PORT_[0-9]+_(TCP|UDP|SCTP)(_[^=]+)?="
            + ")");

    private static final Set<String> REPORTED = ConcurrentHashMap.newKeySet();

    private Variables() {}

    /** Logs each unknown variable, once in a process, and without its value. */
    static void warnOfUnknown(Map<String, String> variables) {
        new TreeMap<>(variables).forEach((name, value) -> {
            if (!name.startsWith("FENCELOCK_") || name.startsWith("FENCELOCK_SERVER_")) {
                return;
            }

            boolean known = KNOWN.matcher(name).find()
                    || SERVICE.matcher(name + "=" + value).find();
            if (!known && REPORTED.add(name)) {
                Threads.LOG.log(
                        System.Logger.Level.WARNING, "unknown variable " + name + " is ignored; check its spelling");
            }
        });
    }
}
