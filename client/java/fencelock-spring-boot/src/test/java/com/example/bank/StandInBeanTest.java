package com.example.bank;

import static org.assertj.core.api.Assertions.assertThat;
import static org.mockito.Mockito.mockingDetails;

import io.github.fencelock.Fencelock;
import io.github.fencelock.spring.FencelockAutoConfiguration;
import org.junit.jupiter.api.Test;
import org.mockito.Answers;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.test.context.bean.override.mockito.MockitoBean;

/** As a bean, the stand-in of docs/guides/spring.md replaces the client that FENCELOCK_HTTP would create. */
@SpringBootTest(
        classes = FencelockAutoConfiguration.class,
        webEnvironment = SpringBootTest.WebEnvironment.NONE,
        properties = "FENCELOCK_HTTP=unused")
class StandInBeanTest {
    @MockitoBean(answers = Answers.CALLS_REAL_METHODS)
    Fencelock locks;

    @Test
    void isTheOnlyClient(ApplicationContext context) {
        assertThat(context.getBeansOfType(Fencelock.class).values())
                .singleElement()
                .matches(bean -> mockingDetails(bean).isMock());
    }
}
