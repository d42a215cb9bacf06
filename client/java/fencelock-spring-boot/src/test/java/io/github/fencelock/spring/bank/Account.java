package io.github.fencelock.spring.bank;

import jakarta.persistence.Cacheable;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

@Entity
@Cacheable
@Table(name = "accounts")
public class Account {
    @Id
    private long id;

    private int balance;

    protected Account() {}

    public Account(long id) {
        this.id = id;
    }

    public int getBalance() {
        return balance;
    }

    public int add(int amount) {
        balance += amount;
        return balance;
    }
}
