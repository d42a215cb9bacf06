package io.github.fencelock;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Path;
import java.util.regex.Pattern;

/** A file in which the platform keeps a JWT. It is read for each attempt. While it has no JWT, the last one serves. */
final class JwtFile implements Credentials {
    private static final Pattern JWT = Pattern.compile("[\\w-]+\\.[\\w-]+\\.[\\w-]*");
    private static final long REPLACEMENT_MILLIS = 1000; // for which a file that is being replaced may lack a JWT

    private final Path path;
    private volatile String header = "";

    JwtFile(Path path) {
        this.path = path;
        Settings.require( // without the path, which may be a JWT by mistake
                read(), "the JWT file, or FENCELOCK_CLIENT_JWT_FILE, must name a readable file that has only a JWT");
    }

    @Override
    public String authorization() {
        read();
        return header;
    }

    @Override
    public boolean hasReplaced(String refused) throws InterruptedException {
        if (!read() && header.equals(refused)) {
            Thread.sleep(REPLACEMENT_MILLIS);
        }
        return !authorization().equals(refused);
    }

    private boolean read() {
        try (InputStream in = new FileInputStream(path.toFile())) { // unlike a channel, it ignores interrupts
            String content = new String(in.readAllBytes(), ISO_8859_1).strip();
            if (!JWT.matcher(content).matches()) {
                return false;
            }
            header = "Bearer " + content;
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
