package io.github.fencelock.shedlock;

import io.github.fencelock.internal.Names;
import java.util.regex.Pattern;

/** Maps the names of ShedLock's jobs to those of locks. Different jobs never get the same lock. */
final class LockNames {
    /** Matches a forbidden character, the first character of a forbidden segment, or an empty segment. */
    private static final Pattern TO_ENCODE =
            Pattern.compile("[%#\\p{Cc}]|(?<![^/])(?=(@|@seal|@broken|\\.|\\.\\.|)(/|\\z))[^/]?");

    private LockNames() {}

    /** Throws IllegalArgumentException if the result is too long, or is not valid Unicode. */
    static String of(String job) {
        String name = TO_ENCODE.matcher(job).replaceAll(match -> encode(match.group()));
        Names.check(name);
        return name;
    }

    private static String encode(String match) {
        return match.isEmpty() ? "%" : "%%%02X".formatted((int) match.charAt(0));
    }
}
