"""The transfer that docs/guides/kv.md shows."""

import pytest
import rig


def transfer(client, source, target, amount):
    names = [f"accounts/{source}", f"accounts/{target}"]
    with client.lock_all(names, timeout=30) as locks:
        changes = {}
        for lock, change in zip(locks, [-amount, amount]):
            record = lock.get("balance")
            if record is None:
                raise LookupError(f"{lock.name} has no balance")
            balance = int(record) + change  # ValueError unless it is a number
            if balance < 0:
                raise ValueError("not enough money")  # nothing is written
            changes[lock.name] = {"balance": str(balance)}

        locks.commit(changes)  # both accounts change, or neither


@pytest.fixture
def accounts(client, name):
    """Two accounts with a balance of 100."""
    accounts = [f"{name}/a", f"{name}/b"]
    for account in accounts:
        with client.lock(f"accounts/{account}") as lock:
            lock.put("balance", "100")
    return accounts


def balances(client, accounts):
    with client.lock_all([f"accounts/{account}" for account in accounts]) as locks:
        return [lock.get("balance") for lock in locks]


def test_transfers_in_both_directions(client, other, accounts, threads):
    a, b = accounts
    calls = [(client, a, b, 10), (other, b, a, 3)] * 3
    for call in [threads.submit(transfer, *call) for call in calls]:
        call.result(rig.TIMEOUT)

    with pytest.raises(ValueError, match="not enough money"):
        transfer(client, a, b, 80)
    assert balances(client, accounts) == [b"79", b"121"]


@pytest.mark.parametrize("balance", [None, b"", b"ten"])
def test_unreadable_balance_is_not_zero(client, accounts, balance):
    with client.lock(f"accounts/{accounts[1]}") as lock:
        lock.commit({"balance": balance})

    with pytest.raises((LookupError, ValueError)):
        transfer(client, *accounts, 10)
    assert balances(client, accounts) == [b"100", balance]
