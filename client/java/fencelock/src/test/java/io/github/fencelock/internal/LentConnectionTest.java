package io.github.fencelock.internal;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.fencelock.UsageException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

class LentConnectionTest {
    // A real driver makes the rollback wait for a statement that it has begun, but not for one that is on its way in.
    @Test
    @Timeout(60)
    void takingBackWaitsForACallOnItsWayAndRefusesNewOnes() throws Exception {
        var entered = new CountDownLatch(1);
        var resume = new CountDownLatch(1);
        var lent = new LentConnection((Connection) Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {Connection.class}, (self, method, arguments) -> {
                    if (method.getName().equals("createStatement")) {
                        entered.countDown();
                        resume.await();
                    }
                    return null;
                }));
        new Thread(new FutureTask<>(lent.connection()::createStatement)).start();
        entered.await();

        var owner = new Thread(lent::takeBack);
        owner.start();
        try {
            while (owner.isAlive() && owner.getState() != Thread.State.WAITING) {
                Thread.yield();
            }
            assertThat(owner.isAlive()).isTrue();
            assertThatThrownBy(() -> lent.connection().prepareStatement("SELECT 1"))
                    .isInstanceOf(UsageException.class);
        } finally {
            resume.countDown();
        }
        owner.join();
    }
}
