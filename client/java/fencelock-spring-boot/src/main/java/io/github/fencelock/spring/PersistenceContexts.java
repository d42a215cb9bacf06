package io.github.fencelock.spring;

import jakarta.persistence.CacheRetrieveMode;
import jakarta.persistence.CacheStoreMode;
import jakarta.persistence.EntityManager;
import java.util.Map;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Keeps JPA from answering a read under a lock with what it has read before the lock, which no fence could notice.
 * This class is loaded only if the application has JPA.
 */
final class PersistenceContexts {
    private static final String RETRIEVE_MODE = "jakarta.persistence.cache.retrieveMode";
    private static final String STORE_MODE = "jakarta.persistence.cache.storeMode";

    private PersistenceContexts() {}

    /**
     * Clears the thread's persistence context, if it has one, and makes it bypass the second-level cache.
     *
     * <p>Setting the context aside would keep its entities managed. But with open-in-view it also keeps its connection,
     * so the requests that wait for a lock could use up the pool, and leave the holder without a second connection.
     *
     * @return an action that restores the cache modes
     */
    static Runnable forget(Object factory) {
        if (!(TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder bound)) {
            return () -> {};
        }
        EntityManager entities = bound.getEntityManager();
        Map<String, Object> properties = entities.getProperties();
        Object retrieveMode = properties.getOrDefault(RETRIEVE_MODE, CacheRetrieveMode.USE);
        Object storeMode = properties.getOrDefault(STORE_MODE, CacheStoreMode.USE);
        entities.clear();
        bypassCache(factory);
        return () -> {
            entities.setProperty(RETRIEVE_MODE, retrieveMode);
            entities.setProperty(STORE_MODE, storeMode);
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
