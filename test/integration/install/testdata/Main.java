import io.github.fencelock.Fencelock;
import java.time.Duration;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;

/** Takes a lock with the client that Spring Boot has configured, and prints its token. */
@EnableAutoConfiguration
public class Main {
    public static void main(String[] args) throws Exception {
        try (var context = SpringApplication.run(Main.class, "--spring.main.banner-mode=off");
                var lock = context.getBean(Fencelock.class).unfenced().lock("java", Duration.ofSeconds(30))) {
            System.out.println(lock.token());
        }
    }
}
