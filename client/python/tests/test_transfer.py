"""The code that docs/guides/kv.md shows."""

import uuid

import pytest
import rig

import fencelock


def open_account(client, account, balance):
    def create(tx):
        if tx.get("balance") is None:
            tx.put("balance", str(balance))

    client.update(account, create, timeout=30)


def transfer(client, request_id, source, target, amount):
    if not isinstance(amount, int) or amount <= 0:
        raise ValueError("the amount must be a positive integer")

    def move(txs):
        debited = txs.of(source).get("balance")
        credited = txs.of(target).get("balance")
        if debited is None or credited is None:
            return "no such account"
        if int(debited) < amount:
            return "not enough money"
        txs.of(source).put("balance", str(int(debited) - amount))
        txs.of(target).put("balance", str(int(credited) + amount))
        return "paid"

    request = fencelock.Request(
        id=request_id, lock=source, input=f"{amount} to {target}", remember=3600
    )
    outcome = client.update_once([source, target], request, move, timeout=30)
    return outcome.result.decode()


@pytest.fixture
def accounts(client, name):
    """Two accounts with a balance of 100."""
    accounts = [f"accounts/{name}/a", f"accounts/{name}/b"]
    for account in accounts:
        open_account(client, account, 100)
    return accounts


def balances(client, accounts):
    return [client.peek(account, "balance") for account in accounts]


def test_account_is_opened_once(client, accounts):
    open_account(client, accounts[0], 500)
    assert balances(client, accounts) == [b"100", b"100"]


def test_transfers_in_both_directions(client, other, accounts, threads):
    a, b = accounts
    requests = [(str(uuid.uuid4()), *each) for each in [(a, b, 10), (b, a, 3)] * 3]
    calls = [(by, *request) for request in requests for by in (client, other)]
    for call in [threads.submit(transfer, *call) for call in calls]:
        assert call.result(rig.TIMEOUT) == "paid"
    assert balances(client, accounts) == [b"79", b"121"]


def test_declined_transfer_is_never_paid(client, accounts):
    a, b = accounts
    assert transfer(client, "first", a, b, 150) == "not enough money"
    assert transfer(client, "deposit", b, a, 100) == "paid"
    assert transfer(client, "first", a, b, 150) == "not enough money"
    assert balances(client, accounts) == [b"200", b"0"]


def test_id_with_another_amount(client, accounts):
    transfer(client, "id", *accounts, 10)
    with pytest.raises(fencelock.IDReusedError):
        transfer(client, "id", *accounts, 20)
    assert balances(client, accounts) == [b"90", b"110"]


def test_missing_account(client, accounts):
    a, b = accounts
    assert transfer(client, "id", a, f"{b}/missing", 10) == "no such account"
    assert balances(client, accounts) == [b"100", b"100"]


@pytest.mark.parametrize("balance", [b"", b"ten"])
def test_unreadable_balance_is_not_zero(client, accounts, balance):
    client.update(accounts[1], lambda tx: tx.put("balance", balance))

    with pytest.raises(ValueError):
        transfer(client, "id", *accounts, 10)
    assert balances(client, accounts) == [b"100", balance]


@pytest.mark.parametrize("amount", [10.0, "10", 0, -10])
def test_bad_amount(client, accounts, amount):
    with pytest.raises(ValueError, match="positive integer"):
        transfer(client, "id", *accounts, amount)
