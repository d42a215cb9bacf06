package io.github.fencelock.spring;

import io.github.fencelock.Fencelock;
import io.github.fencelock.UsageException;
import io.github.fencelock.internal.UnfencedClients;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.InstantiationAwareBeanPostProcessor;
import org.springframework.core.PriorityOrdered;

/**
 * Refuses a bean with a client of the application's own whose locks would not fence its transactions.
 *
 * <p>That is a bean whose creation builds such a client, wherever it then keeps it, and a {@link Fencelock} bean that
 * leads to one which was built earlier. Mocks and other stand-ins have no client, so they pass.
 */
final class OwnClientCheck
        implements InstantiationAwareBeanPostProcessor, SmartInitializingSingleton, BeanFactoryAware, PriorityOrdered {
    /** When the creation of each bean began. Several threads may be creating a prototype. */
    private final Map<Creation, Long> marks = new ConcurrentHashMap<>();

    private @Nullable BeanFactory beans;

    private record Creation(Thread thread, String bean) {}

    @Override
    public void setBeanFactory(BeanFactory beans) {
        this.beans = beans;
    }

    /** An early processor also sees the beans that later ones depend on. */
    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE;
    }

    @Override
    public @Nullable Object postProcessBeforeInstantiation(Class<?> type, String name) {
        marks.put(new Creation(Thread.currentThread(), name), UnfencedClients.mark());
        return null;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, @Nullable String name) {
        Long mark = marks.remove(new Creation(Thread.currentThread(), String.valueOf(name)));
        if (mark != null && UnfencedClients.builtSince(mark) || leadsToUnfencedClient(bean)) {
            throw refusal(name);
        }
        return bean;
    }

    /** Checks the beans that no processor sees: those that were registered as objects, and those of parent contexts. */
    @Override
    public void afterSingletonsInstantiated() {
        BeanFactory next = beans;
        while (next instanceof ConfigurableListableBeanFactory factory) {
            for (String name : factory.getSingletonNames()) {
                boolean hidden = factory != beans
                        && beans instanceof ConfigurableListableBeanFactory own
                        && own.containsLocalBean(name);
                if (!hidden && leadsToUnfencedClient(factory.getSingleton(name))) {
                    throw refusal(name);
                }
            }
            next = factory.getParentBeanFactory();
        }
    }

    /** A client is its own {@code unfenced()}, and a wrapper passes that call on. A test may verify a mock's calls. */
    private static boolean leadsToUnfencedClient(@Nullable Object bean) {
        if (!(bean instanceof Fencelock locks)
                || !UnfencedClients.exist()
                || bean.getClass().getName().contains("$MockitoMock$")) {
            return false;
        }

        try {
            return UnfencedClients.contains(locks.unfenced());
        } catch (RuntimeException | Error e) {
            return false; // a stand-in that does not implement the call, or a proxy outside its scope
        }
    }

    private static UsageException refusal(@Nullable String bean) {
        return new UsageException("the bean " + bean + " has a Fencelock whose locks would fence no transaction: inject"
                + " the TransactionFence, and pass it to the builder's interceptor. If the application fences only with"
                + " SqlFence, or not at all, set fencelock.sql.enabled to false");
    }
}
