package io.github.fencelock;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.util.regex.Pattern;

/** Text files, however they were saved. */
final class Text {
    private static final Pattern ENCODING = Pattern.compile("[\\x00\\xef\\xbb\\xbf\\xfe\\xff]");

    private Text() {}

    /**
     * Returns ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM. Those add only zeros and the bytes of
     * the mark, and such text has neither.
     */
    static String ascii(byte[] content) {
        return ENCODING.matcher(new String(content, ISO_8859_1)).replaceAll("");
    }
}
