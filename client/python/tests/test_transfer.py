"""The transfers that docs/guides/kv.md shows."""

import re
import secrets
import time

import pytest
import rig


def transfer(client, source, target, amount):
    if not isinstance(amount, int) or amount <= 0:
        raise ValueError("the amount must be a positive integer")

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


def new_request_id():
    return f"{int(time.time())}-{secrets.token_hex(12)}"


def remember(account, request_id):
    """Return the change that stores a request, or None if it is stored already."""
    match = re.fullmatch(r"(\d{10})-\w{1,64}", request_id, re.ASCII)
    if not match or int(match[1]) > time.time() + 60:
        raise ValueError("the request's ID is malformed, or from the future")

    period = int(match[1]) // 10
    key = f"requests/{period % 60}"
    kept, *ids = (account.get(key) or b"0").decode().split(" ")
    if int(kept) > period:
        raise LookupError("the request is too old to tell whether it was applied")
    if int(kept) < period:
        ids = []
    if request_id in ids:
        return None
    return {key: " ".join([str(period), *ids, request_id])}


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


@pytest.mark.parametrize("amount", [10.0, "10", 0, -10])
def test_bad_amount(client, accounts, amount):
    with pytest.raises(ValueError, match="positive integer"):
        transfer(client, *accounts, amount)


def test_requests_are_remembered_for_ten_minutes(client, name):
    start = int(time.time()) // 10 * 10 - 600
    first, second, later = f"{start}-a", f"{start + 9}-b", f"{start + 590}-c"

    with client.lock(name) as account:
        for request_id in first, second, later:
            account.commit(remember(account, request_id))
        for request_id in first, second, later:
            assert remember(account, request_id) is None

        account.commit(remember(account, f"{start + 600}-d"))
        assert account.get(f"requests/{start // 10 % 60}").count(b"-") == 1
        with pytest.raises(LookupError, match="too old"):
            remember(account, first)

        assert remember(account, new_request_id())
        for bad in "x", f"{start}-two words", f"{start + 3600}-x":
            with pytest.raises(ValueError):
                remember(account, bad)
