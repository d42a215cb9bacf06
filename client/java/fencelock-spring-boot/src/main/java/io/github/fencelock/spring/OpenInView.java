package io.github.fencelock.spring;

import java.util.stream.Stream;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewFilter;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.context.request.RequestContextHolder;

/**
 * Recognizes open-in-view, whose persistence context keeps the connection of its first transaction until the request
 * ends. Requests that wait for a second lock could then take the whole pool, and leave none for that lock's holder.
 */
final class OpenInView {
    static final String CURE = "set spring.jpa.open-in-view=false, and register no OpenEntityManagerInViewFilter or"
            + " OpenEntityManagerInViewInterceptor of your own. Spring Data REST ignores that property, so lock in a"
            + " plain @RestController instead";

    private static final System.Logger LOG = System.getLogger("io.github.fencelock");
    private static final boolean POSSIBLE = Stream.of(
                    "org.springframework.orm.jpa.EntityManagerHolder",
                    "org.springframework.web.context.request.RequestContextHolder",
                    "jakarta.servlet.Filter")
            .allMatch(name -> ClassUtils.isPresent(name, OpenInView.class.getClassLoader()));

    private final SingletonSupplier<Boolean> configured;

    OpenInView(ListableBeanFactory beans) {
        this.configured = SingletonSupplier.of(() -> POSSIBLE && isConfigured(beans));
    }

    /** Looks for Boot's interceptor, and for the beans that Boot accepts in its place. */
    private static boolean isConfigured(ListableBeanFactory beans) {
        for (FilterRegistrationBean<?> registration : beans.getBeanProvider(FilterRegistrationBean.class)) {
            if (registration.getFilter() instanceof OpenEntityManagerInViewFilter) {
                return registration.isEnabled();
            }
        }
        return beans.getBeanNamesForType(OpenEntityManagerInViewInterceptor.class, true, false).length > 0
                || beans.getBeanNamesForType(OpenEntityManagerInViewFilter.class, true, false).length > 0;
    }

    void warnIfConfigured() {
        if (configured.obtain()) {
            LOG.log(
                    System.Logger.Level.WARNING,
                    "open-in-view is on, so every fenced lock in a web request will be refused: " + CURE);
        }
    }

    /** Reports whether this thread serves a request for which open-in-view has bound a persistence context. */
    boolean isBound() {
        if (!POSSIBLE || RequestContextHolder.getRequestAttributes() == null) {
            return false;
        }

        // A scope such as NOT_SUPPORTED synchronizes the context that it uses, whether that is the view's or its own.
        // Only the application's beans can tell those two apart.
        for (Object resource :
                TransactionSynchronizationManager.getResourceMap().values()) {
            if (resource instanceof EntityManagerHolder bound
                    && (!bound.isSynchronizedWithTransaction() || configured.obtain())) {
                return true;
            }
        }
        return false;
    }
}
