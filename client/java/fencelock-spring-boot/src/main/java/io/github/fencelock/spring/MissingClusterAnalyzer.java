package io.github.fencelock.spring;

import io.github.fencelock.Fencelock;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.boot.diagnostics.AbstractFailureAnalyzer;
import org.springframework.boot.diagnostics.FailureAnalysis;
import org.springframework.core.annotation.Order;

/** Explains a missing client. Boot's own report leaves out the message of {@link ClusterCondition}. */
@Order(0)
final class MissingClusterAnalyzer extends AbstractFailureAnalyzer<NoSuchBeanDefinitionException> {
    @Override
    protected @Nullable FailureAnalysis analyze(Throwable failure, NoSuchBeanDefinitionException cause) {
        if (cause.getBeanType() != Fencelock.class || cause.getNumberOfBeansFound() > 0) {
            return null;
        }
        return new FailureAnalysis(
                "There is no Fencelock bean, which needs the addresses of a cluster.",
                "Set fencelock.endpoints or FENCELOCK_HTTP, for example to http://127.0.0.1:2382.",
                cause);
    }
}
