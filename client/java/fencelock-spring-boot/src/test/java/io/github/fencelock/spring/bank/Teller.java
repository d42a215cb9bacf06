package io.github.fencelock.spring.bank;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.scheduling.annotation.Async;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/** An ordinary service, which knows nothing about locks. */
@Service
public class Teller {
    public record FeeDue(long id) {}

    public record BonusDue(long id) {}

    private final Accounts accounts;
    private final ApplicationEventPublisher events;

    Teller(Accounts accounts, ApplicationEventPublisher events) {
        this.accounts = accounts;
        this.events = events;
    }

    @Transactional
    public int add(long id, int amount) {
        return accounts.findById(id).orElseThrow().add(amount);
    }

    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public int addSeparately(long id, int amount) {
        return add(id, amount);
    }

    @Transactional(readOnly = true)
    public int preview(long id, int amount) {
        return add(id, amount);
    }

    @Async
    @Transactional
    public CompletableFuture<Integer> addLater(long id, int amount) {
        return CompletableFuture.completedFuture(add(id, amount));
    }

    @Transactional
    public void addAndPublish(long id, int amount, Object event) {
        add(id, amount);
        events.publishEvent(event);
    }

    @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
    public void chargeFee(FeeDue event) {
        add(event.id(), -1);
    }

    @TransactionalEventListener
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void payBonus(BonusDue event) {
        add(event.id(), 5);
    }

    @TransactionalEventListener
    @Transactional(propagation = Propagation.NOT_SUPPORTED)
    public void followUp(Callable<?> task) throws Exception {
        task.call();
    }
}
