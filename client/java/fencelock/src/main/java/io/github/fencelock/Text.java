package io.github.fencelock;

import java.io.File;
import java.nio.file.Path;

/** The text files that the settings name. */
final class Text {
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
}
