package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Base64;

/** How the client logs in. */
interface Credentials {
    /** Returns the Authorization header. It is called for each attempt. */
    String authorization();

    /** Notes that a request with this header has succeeded. */
    default void accept(String header) {}

    /** Reports whether a header that a member has refused has since been replaced. */
    default boolean hasReplaced(String refused) throws InterruptedException {
        return false;
    }

    static Credentials password(String user, String password) {
        Settings.require(!password.isEmpty(), "a login needs a password");
        return basic(user, password);
    }

    /** The name of the user whose certificate the client is meant to have. The member checks that the two agree. */
    record CertificateUser(String name, String authorization) implements Credentials {
        CertificateUser(String name) {
            this(name, basic(name, "").authorization());
        }
    }

    private static Credentials basic(String user, String password) {
        Settings.require(!user.isEmpty() && !user.contains(":"), "a login needs a user name without a colon");
        String header = "Basic " + Base64.getEncoder().encodeToString((user + ":" + password).getBytes(UTF_8));
        return () -> header;
    }
}
