package io.github.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.fencelock.spring.bank.Bank;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

@SpringBootTest(classes = Bank.class, webEnvironment = SpringBootTest.WebEnvironment.NONE)
class MariaDbTest extends FencedBank {
    private static final Database DATABASE = Database.create("mysql").protect();

    MariaDbTest() {
        super(DATABASE);
    }

    @DynamicPropertySource
    static void properties(DynamicPropertyRegistry properties) {
        properties.add("spring.datasource.url", DATABASE::url);
    }

    // With auto-commit=false, a query outside Spring's transactions leaves one open on the context's connection.
    @Test
    void drawsATokenAfterAQueryWithoutAutoCommit() throws Exception {
        withContext(() -> {
            entities.unwrap(Session.class).doWork(connection -> connection.setAutoCommit(false));
            entities.createQuery("select count(*) from Account").getSingleResult();
            return fence.run(fence.nextToken(name), holder -> teller.add(id, -10));
        });
        assertThat(database.balance(id)).isEqualTo(90);
    }
}
