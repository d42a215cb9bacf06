package io.github.fencelock;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.File;
import java.nio.file.Path;
import java.util.regex.Pattern;

/** Text files, however they were named and saved. */
final class Text {
    private static final Pattern ENCODING = Pattern.compile("[\\x00\\xef\\xbb\\xbf\\xfe\\xff]");

    private Text() {}

    /** Returns the path in a variable, in which a leading ~ is the home directory. No shell expands it for a service. */
    static Path path(String text) {
        if (!text.equals("~") && !text.startsWith("~/") && !text.startsWith("~" + File.separator)) {
            return Path.of(text);
        }

        // user.home ignores HOME, which the shell and the other clients follow.
        String variable = File.separatorChar == '/' ? "HOME" : "USERPROFILE";
        return Path.of(System.getenv().getOrDefault(variable, System.getProperty("user.home")), text.substring(1));
    }

    /**
     * Returns ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM. Those add only zeros and the bytes of
     * the mark, and such text has neither.
     */
    static String ascii(byte[] content) {
        return ENCODING.matcher(new String(content, ISO_8859_1)).replaceAll("");
    }
}
