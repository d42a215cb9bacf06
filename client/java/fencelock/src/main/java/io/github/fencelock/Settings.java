package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.URLDecoder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/** How to reach a cluster. No message repeats a URL, which may contain a password. */
record Settings(
        List<URI> members,
        @Nullable Credentials credentials,
        @Nullable Supplier<SSLContext> tls,
        @Nullable String namespace) {
    static final String TWO_LOGINS = "a JWT file is set together with a user or a password: remove one";
    private static final int DEFAULT_PORT = 2382;
    private static final Pattern ENDPOINT = Pattern.compile("(?:(?<scheme>https?)://)?"
            + "(?:(?<user>[^:@/]+):(?<password>(?:[^@/%]|%\\p{XDigit}{2})+)@)?"
            + "(?<host>[\\w.-]+|\\[[\\p{XDigit}:.]+])(?::(?<port>[1-9]\\d{0,4}))?/?");

    // The hosts that are this machine without a lookup.
    private static final Pattern LOCAL_HOST =
            Pattern.compile("(?i)localhost|127(\\.(25[0-5]|2[0-4]\\d|1?\\d?\\d)){3}|0\\.0\\.0\\.0|\\[[0:]+:0*1?]");

    /** Completes a builder's settings from the environment. */
    static Settings resolve(
            @Nullable List<String> endpoints,
            @Nullable Credentials credentials,
            @Nullable Supplier<SSLContext> tls,
            Map<String, String> environment) {
        Map<String, String> variables = new HashMap<>(environment);
        variables.values().removeIf(String::isEmpty);
        List<Matcher> urls = parse(endpoints != null ? endpoints : defaultEndpoints(variables));

        String user = variables.get("FENCELOCK_CLIENT_USER");
        String password = variables.get("FENCELOCK_CLIENT_PASSWORD");
        String jwtFile = variables.get("FENCELOCK_CLIENT_JWT_FILE");
        if (urls.get(0).group("user") != null) {
            require(!(credentials instanceof JwtFile), TWO_LOGINS);
            user = decode(urls.get(0).group("user"));
            password = decode(urls.get(0).group("password"));
        } else if (credentials == null && jwtFile != null) {
            require(user == null && password == null, TWO_LOGINS);
            credentials = new JwtFile(Text.path(jwtFile));
        }

        boolean demandsTls = tls != null || variables.containsKey("FENCELOCK_TLS_DIR");
        if (credentials == null && password != null) {
            require(user != null, "FENCELOCK_CLIENT_PASSWORD is set: set FENCELOCK_CLIENT_USER, too");
            credentials = Credentials.password(user, password);
        }
        if (credentials instanceof Credentials.CertificateUser named) {
            user = named.name();
        } else if (credentials == null
                && user != null
                && tls == null
                && variables.containsKey("FENCELOCK_CLIENT_CERT")) {
            credentials = new Credentials.CertificateUser(user);
        }
        require(
                credentials != null || user == null || demandsTls,
                "FENCELOCK_CLIENT_USER is set: set FENCELOCK_CLIENT_PASSWORD, or FENCELOCK_TLS_DIR for a certificate");

        boolean hasFiles = PemFiles.VARIABLES.stream().anyMatch(variables::containsKey);
        String scheme = demandsTls || hasFiles ? "https" : "http";
        List<URI> members =
                urls.stream().map(url -> address(url, scheme)).distinct().toList();
        long secure =
                members.stream().filter(url -> url.getScheme().equals("https")).count();
        require(
                secure == members.size() || secure == 0 && !demandsTls,
                "with TLS, all endpoints must begin with https://");

        if (credentials != null && secure == 0) {
            require(
                    !(credentials instanceof Credentials.CertificateUser),
                    "a login needs a password, or TLS with the user's certificate");
            requireLocalOrExplicit(urls);
        }

        if (tls == null && hasFiles && secure > 0) {
            tls = PemFiles.fromEnvironment(variables, user, credentials);
        }
        return new Settings(members, credentials, tls, variables.get("FENCELOCK_CLIENT_NAMESPACE"));
    }

    /** Refuses to send a login to another host without TLS, unless the endpoint was given with http://. */
    private static void requireLocalOrExplicit(List<Matcher> urls) {
        for (int i = 0; i < urls.size(); i++) {
            Matcher url = urls.get(i);
            require(
                    url.group("scheme") != null
                            || LOCAL_HOST.matcher(url.group("host")).matches(),
                    "endpoint " + (i + 1) + " would get the password or JWT unencrypted: set FENCELOCK_TLS_DIR or "
                            + "write https://host:port, or write http://host:port if you trust the network");
        }
    }

    private static List<String> defaultEndpoints(Map<String, String> variables) {
        String urls = variables.get("FENCELOCK_HTTP");
        if (urls != null) {
            return List.of(urls.split(",", -1));
        }

        for (String name : List.of("FENCELOCK_CLIENT_ENDPOINTS", "FENCELOCK_CONFIG")) {
            require( // or the default might lead to another cluster
                    !variables.containsKey(name),
                    name + " is set, but this client uses the HTTP API, which has other ports: set FENCELOCK_HTTP");
        }
        return List.of("127.0.0.1");
    }

    private static List<Matcher> parse(List<String> endpoints) {
        require(!endpoints.isEmpty(), "there are no endpoints: list the URLs of the members");

        List<Matcher> urls = new ArrayList<>();
        for (String endpoint : endpoints) {
            Matcher url = ENDPOINT.matcher(endpoint.strip());
            urls.add(url);
            require(
                    url.matches(),
                    "endpoint " + urls.size() + " is invalid: want one http[s]://[user:password@]host:port, "
                            + "without a path, with the password percent-encoded, and commas between endpoints");
            require(
                    url.group("user") == null
                            || url.group("user").equals(urls.get(0).group("user")),
                    "put the login into the first URL, with a comma as %2C");
        }
        return urls;
    }

    private static URI address(Matcher url, String defaultScheme) {
        String scheme = url.group("scheme");
        String port = url.group("port") != null ? ":" + url.group("port") : scheme == null ? ":" + DEFAULT_PORT : "";
        URI address = URI.create((scheme != null ? scheme : defaultScheme) + "://" + url.group("host") + port);
        require(
                address.getHost() != null && address.getPort() <= 0xffff,
                "an endpoint has an invalid host or port; Java accepts no underscore in a host name");
        return address;
    }

    private static String decode(String text) {
        return URLDecoder.decode(text.replace("+", "%2B"), UTF_8);
    }

    static String defaultOwner() {
        String host;
        try {
            host = InetAddress.getLocalHost().getHostName();
        } catch (IOException e) {
            host = System.getenv().getOrDefault("HOSTNAME", "unknown");
        }
        return host + ":" + ProcessHandle.current().pid();
    }

    static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalArgumentException(message);
        }
    }
}
