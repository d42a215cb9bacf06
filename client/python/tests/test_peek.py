"""Reads that take no lock."""

import asyncio

import pytest
import rig

import fencelock


@pytest.fixture(autouse=True)
def long_timeout(monkeypatch):
    monkeypatch.setattr("fencelock._peek.TIMEOUT", rig.TIMEOUT)


def test_holder_delays_nothing(client, other, name):
    account, key = f"{name}/a b?\xe9%", "k&=+ /\U0001f512"
    expected = [(account, "empty", b""), (account, key, b"\xff\0")]

    async def peek_async():
        records = [each async for each in client.peek_all_async(f"{name}/")]
        return await client.peek_async(account, key), records

    with other.lock(account) as lock, other.lock(name) as parent:
        lock.commit({key: b"\xff\0", "empty": ""})
        parent.put("k", "it is not under the prefix")

        found = [client.peek(account, each) for each in (key, "empty", "missing")]
        assert found == [b"\xff\0", b"", None]
        assert list(client.peek_all(f"{name}/")) == expected
        assert asyncio.run(peek_async()) == (b"\xff\0", expected)
    assert list(client.peek_all(f"{name}/nothing/")) == []


def test_pages_are_lazy_and_at_one_revision(new_client, other, proxy, name):
    def fill(tx, batch, value):
        for number in range(100):
            tx.put(f"{batch:02}{number:02}", value)

    for batch in range(11):
        other.update(f"{name}/a", lambda tx, batch=batch: fill(tx, batch, "old"))

    records = new_client(proxy.url).peek_all(f"{name}/")
    assert next(records) == fencelock.Record(f"{name}/a", "0000", b"old")
    assert not any("after" in each["query"] for each in proxy.requests())

    other.update(f"{name}/a", lambda tx: fill(tx, 10, "new"))
    other.update(f"{name}/b", lambda tx: tx.put("k", "new"))
    assert [each.value for each in records] == [b"old"] * 1099
    assert any("after" in each["query"] for each in proxy.requests())


def test_failure_is_not_a_missing_record(new_client, proxy, name, monkeypatch):
    client = new_client(proxy.url)
    for status in 404, 410:
        proxy.inject("refuse", "GET", "/v1/peek", status=status)
        with pytest.raises(fencelock.FencelockError, match=str(status)):
            client.peek(name, "k")
        with pytest.raises(fencelock.FencelockError, match=str(status)):
            list(client.peek_all(name))

    monkeypatch.setattr("fencelock._peek.TIMEOUT", 0.05)
    proxy.inject("refuse")
    with pytest.raises(fencelock.UnavailableError):
        client.peek(name, "k")


def test_invalid_arguments(client, name):
    for arguments in ("a#b", "k"), (name, ""):
        with pytest.raises(ValueError):
            client.peek(*arguments)
    with pytest.raises(TypeError):
        list(client.peek_all(None))


def test_read_only_user(start_cluster, new_client):
    cluster = start_cluster(users=True)
    root = {
        "FENCELOCK_CLIENT_ENDPOINTS": cluster["endpoints"][0],
        "FENCELOCK_CLIENT_USER": "root",
        "FENCELOCK_CLIENT_PASSWORD": "secret",
    }
    grant = "auth grant viewer --prefix orders/ --read-only"
    rig.command(*grant.split(), **root, FENCELOCK_NEW_PASSWORD="secret")

    writer = new_client(cluster["http"], user="ann", password="secret", ttl=60)
    request = fencelock.Request(id="1", lock="orders/1", input="", remember=60)
    writer.update_once(["orders/1"], request, lambda t: t.of("orders/1").put("k", "v"))

    reader = new_client(cluster["http"], user="viewer", password="secret", ttl=60)
    assert reader.peek("orders/1", "k") == b"v"
    assert list(reader.peek_all("orders/")) == [("orders/1", "k", b"v")]
    for denied in (
        lambda: reader.update("orders/1", lambda tx: tx.put("k", "w")),
        lambda: reader.peek("teams/shop/eu/1", "k"),
        lambda: list(reader.peek_all("teams/")),
    ):
        with pytest.raises(fencelock.DeniedError):
            denied()
    assert writer.peek("orders/1", "k") == b"v"
