"""The transfer that docs/guides/kv.md shows."""

import pytest
import rig


def transfer(client, source, target, amount):
    with client.lock_all([source, target], timeout=30) as locks:
        debited = read_balance(locks[0]) - amount
        credited = read_balance(locks[1]) + amount
        if debited < 0:
            raise ValueError("not enough money")
        locks.commit(
            {source: {"balance": str(debited)}, target: {"balance": str(credited)}}
        )


def read_balance(account):
    value = account.get("balance")
    if value is None:
        raise LookupError(f"{account.name} has no balance")
    return int(value)


@pytest.fixture
def accounts(client, name):
    """Two accounts with a balance of 100."""
    accounts = [f"accounts/{name}/a", f"accounts/{name}/b"]
    for account in accounts:
        with client.lock(account) as lock:
            lock.put("balance", "100")
    return accounts


def balances(client, accounts):
    with client.lock_all(accounts) as locks:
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
    with client.lock(accounts[1]) as lock:
        lock.commit({"balance": balance})

    with pytest.raises((LookupError, ValueError)):
        transfer(client, *accounts, 10)
    assert balances(client, accounts) == [b"100", balance]
