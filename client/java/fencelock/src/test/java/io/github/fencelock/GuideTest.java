package io.github.fencelock;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

/** Runs the code of docs/guides/java.md, except for the leader, which TestLeaders in test/integration/clients runs. */
class GuideTest {
    private static final String FILES = "src/test/resources/guide/";

    @Test
    void pageShowsWholeFiles() throws Exception {
        String page = Files.readString(Path.of("../../../docs/guides/java.md"));
        assertThat(page).contains("```sh\n" + Files.readString(Path.of(FILES, "protect.sh")) + "```");
        assertThat(page).contains("```java\n" + Files.readString(Path.of(FILES, "Bank.java")) + "```");
        assertThat(page).contains("```xml\n" + Files.readString(Path.of(FILES, "pom.xml")) + "```");
    }

    @Test
    void pomNamesTheTestedVersions() throws Exception {
        String own = Files.readString(Path.of("pom.xml")).replace("fencelock-parent", "fencelock");
        var dependencies = Pattern.compile("(?s)<dependency>(.*?)</dependency>")
                .matcher(Files.readString(Path.of(FILES, "pom.xml")))
                .results();
        assertThat(dependencies)
                .hasSize(2)
                .allSatisfy(dependency -> assertThat(own).containsIgnoringWhitespaces(dependency.group(1)));
    }

    @Test
    void staleWriteIsRefused() throws Exception {
        String url = Rig.newDatabase("postgresql");
        Rig.runInGuide(url, "sh", "-e", FILES + "protect.sh");

        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        String output = Rig.runInGuide(url, java, "-cp", System.getProperty("java.class.path"), FILES + "Bank.java");
        String shown = Files.readString(Path.of("../../../docs/guides/java.md")).split("```text\n|…")[1];
        assertThat(output).containsPattern(shown.replaceAll("\\d{9,}", "\\\\d+"));
        assertThat(balance(url)).isEqualTo(500);
    }

    private static int balance(String url) throws SQLException {
        try (var connection = DriverManager.getConnection(url);
                var rows = connection.createStatement().executeQuery("SELECT balance FROM accounts")) {
            rows.next();
            return rows.getInt(1);
        }
    }
}
