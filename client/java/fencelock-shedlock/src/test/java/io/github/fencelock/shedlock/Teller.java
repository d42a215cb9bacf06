package io.github.fencelock.shedlock;

import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.transaction.annotation.Transactional;

/** The application's own code, which knows nothing of fences. */
class Teller {
    @PersistenceContext
    private EntityManager entities;

    /** Reads a balance, pauses, and writes the balance back. */
    @Transactional
    public void add(long id, int amount, Runnable pause) {
        Account account = entities.find(Account.class, id);
        pause.run();
        account.balance += amount;
    }

    /** Does the same as a job, and returns null if ShedLock has skipped it. */
    @SchedulerLock(name = "accounts/#{#id}")
    @Transactional
    public Boolean addAsJob(long id, int amount, Runnable pause) {
        add(id, amount, pause);
        return true;
    }
}
