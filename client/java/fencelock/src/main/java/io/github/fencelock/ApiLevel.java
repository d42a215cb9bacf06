package io.github.fencelock;

import java.io.IOException;
import java.net.URI;

/** The level of the HTTP API that this client is written for, and the errors for a request that was not understood. */
final class ApiLevel {
    private static final int WANTED = 1;

    /** The failure of an attempt whose path or method is unknown to whoever has answered. */
    static final class UnknownPath extends IOException {
        final Response response;

        UnknownPath(Response response) {
            super(response.detail());
            this.response = response;
        }
    }

    private ApiLevel() {}

    /** Explains an unknown path or a refused body, given the same member's answer to GET /v1/cluster. */
    static String explain(Response refusal, Response identity) {
        if (identity.json().getInt("api", 0) < WANTED) {
            return tooOld(refusal.member(), refusal.detail());
        }
        if (!refusal.isUnknownPath()) {
            return refusal.detail();
        }
        return "the member at %s knows this request, so something in between, such as a proxy, does not pass its path on (%s)"
                .formatted(refusal.member().getAuthority(), refusal.detail());
    }

    static String tooOld(URI member, String answer) {
        return "the member at %s is too old for this request (%s): upgrade the members before their clients"
                .formatted(member.getAuthority(), answer);
    }
}
