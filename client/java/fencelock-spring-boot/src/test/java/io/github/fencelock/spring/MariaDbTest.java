package io.github.fencelock.spring;

import io.github.fencelock.spring.bank.Bank;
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
}
