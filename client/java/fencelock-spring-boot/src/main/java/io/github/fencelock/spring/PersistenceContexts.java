package io.github.fencelock.spring;

import io.github.fencelock.UsageException;
import jakarta.persistence.CacheRetrieveMode;
import jakarta.persistence.CacheStoreMode;
import jakarta.persistence.EntityManager;
import java.util.Map;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Keeps JPA from answering a read under a lock with what it has read before the lock, which no fence could notice.
 * This class is loaded only if the application has JPA.
 */
final class PersistenceContexts {
    private static final boolean HIBERNATE =
            ClassUtils.isPresent("org.hibernate.Session", PersistenceContexts.class.getClassLoader());
    private static final String RETRIEVE_MODE = "jakarta.persistence.cache.retrieveMode";
    private static final String STORE_MODE = "jakarta.persistence.cache.storeMode";

    private PersistenceContexts() {}

    /** Refuses a persistence context that holds entities. Reloading them instead would defeat optimistic locking. */
    static void requireEmpty(Object factory, String lock, String cure) {
        Session session = session(factory);
        if (session == null && TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder) {
            throw new UsageException("cannot lock " + lock + ", because this thread's persistence context may hold"
                    + " entities, and only Hibernate's can be checked: " + cure);
        }

        if (session != null && session.getStatistics().getEntityCount() > 0) {
            throw new UsageException("cannot lock " + lock + ", because this thread's persistence context holds"
                    + " entities, which Hibernate would not read again: " + cure);
        }
    }

    /** Reports whether the application has told Hibernate not to flush at the commit. */
    static boolean flushesManually(Object factory) {
        Session session = session(factory);
        return session != null && session.getHibernateFlushMode() == FlushMode.MANUAL;
    }

    private static @Nullable Session session(Object factory) {
        return HIBERNATE
                        && TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder bound
                        && bound.getEntityManager().getDelegate() instanceof Session session
                ? session
                : null;
    }

    /** Returns an action that undoes {@link #bypassCache}. */
    static Runnable saveCacheModes(Object factory) {
        if (!(TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder bound)) {
            return () -> {};
        }

        EntityManager entities = bound.getEntityManager();
        Map<String, Object> properties = entities.getProperties();
        Object retrieveMode = properties.getOrDefault(RETRIEVE_MODE, CacheRetrieveMode.USE);
        Object storeMode = properties.getOrDefault(STORE_MODE, CacheStoreMode.USE);

        return () -> {
            if (TransactionSynchronizationManager.getResource(factory) == bound) { // on its thread, and still open
                entities.setProperty(RETRIEVE_MODE, retrieveMode);
                entities.setProperty(STORE_MODE, storeMode);
            }
        };
    }

    /** Makes the thread's persistence context, if it has one, bypass the second-level cache. */
    static void bypassCache(Object factory) {
        if (TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder bound) {
            // Hibernate has no mode that bypasses the cache for reads and merely uses it for writes.
            bound.getEntityManager().setProperty(STORE_MODE, CacheStoreMode.REFRESH);
            bound.getEntityManager().setProperty(RETRIEVE_MODE, CacheRetrieveMode.BYPASS);
        }
    }
}
