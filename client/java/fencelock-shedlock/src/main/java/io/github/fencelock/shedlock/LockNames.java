package io.github.fencelock.shedlock;

import java.util.regex.Pattern;

/** Maps the names of ShedLock's jobs to those of locks. Different jobs never get the same lock. */
final class LockNames {
    /** Matches a forbidden character, the first character of a forbidden segment, or an empty segment. */
    private static final Pattern TO_ENCODE =
            Pattern.compile("[%#\\p{Cc}]|(?<![^/])(?=(@|@seal|@broken|\\.|\\.\\.|null|)(/|\\z))[^/]?");

    private LockNames() {}

    static String of(String job) {
        return TO_ENCODE.matcher(job).replaceAll(match -> encode(match.group()));
    }

    private static String encode(String match) {
        return match.isEmpty() ? "%" : "%%%02X".formatted((int) match.charAt(0));
    }
}
