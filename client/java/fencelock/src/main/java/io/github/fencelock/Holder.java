package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Objects;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** One acquisition of a lock, as a fence sees it: a name and a token. */
public sealed class Holder permits HeldLock, Hold {
    private static final int MAX_NAME_BYTES = 255;
    private static final Pattern INVALID_NAME = Pattern.compile("[#\\p{Cc}\\p{Cs}]|(^|/)(|@|\\.|\\.\\.|null)(/|\\z)");

    private final String name;
    private final long token;

    Holder(String name, long token) {
        this.name = name;
        this.token = token;
    }

    /**
     * Returns a holder for a token from another source. Tokens must increase, and no two holders may ever share one.
     *
     * @throws IllegalArgumentException if the name is invalid, or the token is not positive
     */
    public static Holder of(String name, long token) {
        checkName(name);
        if (token <= 0) {
            throw new IllegalArgumentException("the token of " + name + " must be positive, not " + token);
        }
        return new Holder(name, token);
    }

    /**
     * Parses the {@code Fencing-Token} header that a caller has sent, which must belong to the lock with this name.
     *
     * @throws FenceException if the sequencer is missing or malformed, or belongs to another lock
     */
    public static Holder parse(@Nullable String sequencer, String name) {
        checkName(name);
        String text = Objects.requireNonNullElse(sequencer, "");
        try {
            Holder holder = of(name, Long.parseLong(text.substring(text.lastIndexOf('#') + 1)));
            if (holder.sequencer().equals(text)) {
                return holder;
            }
        } catch (IllegalArgumentException e) {
            // An invalid token gets the same answer as a wrong name.
        }
        throw new FenceException("want a sequencer of the exclusive lock %s, not \"%.300s\"".formatted(name, text));
    }

    /**
     * Checks that a lock can have this name.
     *
     * @throws IllegalArgumentException if it cannot
     */
    public static void checkName(String name) {
        Objects.requireNonNull(name, "name");
        if (name.getBytes(UTF_8).length > MAX_NAME_BYTES
                || INVALID_NAME.matcher(name).find()) {
            throw new IllegalArgumentException("\"%.300s\" cannot name a lock: ".formatted(name)
                    + "use up to 255 bytes, as in accounts/42, without # or control characters, "
                    + "and without a segment that is empty, \".\", \"..\", \"@\" or \"null\"");
        }
    }

    /** Returns the name of the lock. */
    public final String name() {
        return name;
    }

    /** Returns the fencing token, which is higher than that of every earlier holder. */
    public final long token() {
        return token;
    }

    /** Returns the name and the token as one string, which is the value of the {@code Fencing-Token} header. */
    public final String sequencer() {
        StringBuilder text = new StringBuilder();
        for (byte b : name.getBytes(UTF_8)) {
            boolean plain = b > ' ' && b < 0x7f && b != '%';
            text.append(plain ? Character.toString(b) : "%%%02X".formatted(b));
        }
        return text + "#" + token;
    }

    /**
     * Fails if this process knows that the lock may be gone. It sends no request, and is no substitute for a fence.
     *
     * @throws LostException if the lock was lost or released
     */
    public void check() {}

    /** Reports that the work has advanced. This matters only to a lock with a {@linkplain LockOptions limit on silence}. */
    public void progress() {}

    /** Returns the {@linkplain #sequencer sequencer}. */
    @Override
    public final String toString() {
        return sequencer();
    }
}
