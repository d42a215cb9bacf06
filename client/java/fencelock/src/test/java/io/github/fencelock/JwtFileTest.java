package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_16;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class JwtFileTest {
    private Path file;
    private JwtFile jwt;
    private String first;

    @BeforeEach
    void logIn(@TempDir Path directory) throws IOException {
        file = directory.resolve("token");
        first = rotate("first");
        jwt = new JwtFile(file);
        jwt.accept(first);
    }

    /** Writes a new JWT into the file, and returns its header. */
    private String rotate(String name) throws IOException {
        Files.writeString(file, name + ".b.c");
        return "Bearer " + name + ".b.c";
    }

    @Test
    void eachNewJwtIsTriedAtOnceAndKeptWhenItWorks() throws Exception {
        for (String name : List.of("second", "third", "fourth")) {
            String next = rotate(name);
            assertThat(jwt.authorization()).as("the trial").isEqualTo(next);

            jwt.accept(next);
            assertThat(jwt.authorization()).as("the login after the trial").isEqualTo(next);
        }
    }

    @Test
    void aFileIsInUtf8WithOrWithoutAMark() throws Exception {
        Files.writeString(file, "\uFEFFa.b.c\r\n");
        assertThat(new JwtFile(file).authorization()).isEqualTo("Bearer a.b.c");

        Files.writeString(file, "a.b.c", UTF_16);
        assertThatThrownBy(() -> new JwtFile(file)).hasMessageContaining("UTF-8");
    }

    @Test
    void aRefusedNewJwtIsTriedOnceInEachInterval() throws Exception {
        String second = rotate("second");

        for (int interval = 0; interval < 3; interval++) {
            assertThat(jwt.authorization()).as("the trial").isEqualTo(second);
            assertThat(jwt.hasReplaced(second)).isTrue();
            assertThat(jwt.authorization()).as("the retry").isEqualTo(first);

            jwt.accept(first);
            long nextTrial = Fields.get(jwt, "nextTrial");
            assertThat(jwt.authorization()).as("the next request").isEqualTo(first);
            assertThat(jwt).extracting("nextTrial").isEqualTo(nextTrial);

            Fields.set(jwt, "nextTrial", nextTrial - Duration.ofSeconds(10).toNanos());
        }
    }

    @Test
    void anAcceptedJwtIsForgottenOnceItIsRefused() throws Exception {
        String second = rotate("second");
        assertThat(jwt.hasReplaced(jwt.authorization())).isTrue();

        assertThat(jwt.hasReplaced(first)).isTrue();

        assertThat(jwt.authorization()).isEqualTo(second);
        assertThat(jwt.hasReplaced(second))
                .as("whether another JWT is left to try")
                .isFalse();
    }
}
