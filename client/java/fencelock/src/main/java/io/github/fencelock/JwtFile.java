package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A file in which the platform keeps a JWT. It is read for each attempt. If it holds no JWT, the client uses the one
 * that it read last. A member may not have the key for a new JWT yet, so the last accepted one stays in use until the
 * new one works.
 */
final class JwtFile implements Credentials {
    private static final Pattern JWT = Pattern.compile("\\uFEFF?\\s*([\\w-]+\\.[\\w-]+\\.[\\w-]*)\\s*");
    private static final long REPLACEMENT_MILLIS = 1000; // how long the file may lack a JWT during a rotation
    private static final long TRIAL_NANOS = 10_000_000_000L; // between attempts with a JWT that has not worked yet

    private final Path path;
    private volatile String header = "";
    private String accepted = ""; // guarded by this
    private long nextTrial; // guarded by this

    JwtFile(Path path) {
        this.path = path;
        Settings.require( // without the path, which may be a JWT by mistake
                read(),
                "the JWT file, or FENCELOCK_CLIENT_JWT_FILE, must name a readable file that has only a JWT, in UTF-8");
    }

    @Override
    public String authorization() {
        read();
        return choose(header);
    }

    private synchronized String choose(String newest) {
        if (!accepted.isEmpty() && !accepted.equals(newest)) {
            if (System.nanoTime() - nextTrial < 0) {
                return accepted;
            }
            nextTrial = System.nanoTime() + TRIAL_NANOS;
        }
        return newest;
    }

    @Override
    public synchronized void accept(String login) {
        if (!login.equals(accepted)) {
            accepted = login;
            nextTrial = System.nanoTime();
        }
    }

    @Override
    public boolean hasReplaced(String refused) throws InterruptedException {
        synchronized (this) {
            if (!accepted.isEmpty() && !accepted.equals(refused)) {
                return true;
            }
            accepted = "";
        }

        if (!read() && header.equals(refused)) {
            Thread.sleep(REPLACEMENT_MILLIS);
        }
        read();
        return !header.equals(refused);
    }

    private boolean read() {
        try (InputStream in = new FileInputStream(path.toFile())) { // unlike a channel, it ignores interrupts
            Matcher content = JWT.matcher(new String(in.readAllBytes(), UTF_8));
            if (!content.matches()) {
                return false;
            }
            header = "Bearer " + content.group(1);
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
