package io.github.fencelock.spring;

import org.springframework.boot.autoconfigure.condition.ConditionOutcome;
import org.springframework.boot.autoconfigure.condition.SpringBootCondition;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.StringUtils;

/** Matches if the application has been told where its cluster is. */
final class ClusterCondition extends SpringBootCondition {
    @Override
    public ConditionOutcome getMatchOutcome(ConditionContext context, AnnotatedTypeMetadata metadata) {
        Environment environment = context.getEnvironment();
        boolean configured = Binder.get(environment)
                .bind("fencelock.endpoints", Bindable.listOf(String.class))
                .map(endpoints -> !endpoints.isEmpty())
                .orElseGet(() -> StringUtils.hasText(environment.getProperty("FENCELOCK_HTTP")));
        return configured
                ? ConditionOutcome.match("the cluster's members are listed")
                : ConditionOutcome.noMatch(
                        "neither fencelock.endpoints nor FENCELOCK_HTTP lists the cluster's members");
    }
}
