"""What the client says when a member does not understand a request."""

import json

import pytest
import rig

import fencelock

CLUSTER = "GET", "/v1/cluster"
COMMIT = "POST", "/v1/commit"


def make_old(proxy, *missing):
    """Let the member identify itself as an earlier release does."""
    identity = rig.call("GET", f"{rig.members()[0]}/v1/cluster")
    for field in "api", *missing:
        del identity[field]
    proxy.inject("refuse", *CLUSTER, status=200, body=json.dumps(identity))


def too_old(proxy, answer):
    member = proxy.url.removeprefix("http://")
    return (
        rf"the member at {member} is too old for this request \({answer}\): upgrade the"
        " members before their clients"
    )


def test_nothing_is_asked_in_advance(new_client, proxy, name):
    make_old(proxy)
    client = new_client(proxy.url)
    with client.lock(name) as lock:
        assert lock.get("missing") is None
        lock.put("k", "v")
    assert client.peek(name, "missing") is None
    assert proxy.requests(*CLUSTER) == []


@pytest.mark.parametrize("status", [404, 405])
def test_unknown_path(new_client, proxy, name, status):
    client = new_client(proxy.url)
    proxy.inject("refuse", "GET", "/v1/peek", status=status)
    with pytest.raises(fencelock.FencelockError, match="such as a proxy") as raised:
        client.peek(name, "k")
    assert "port" not in str(raised.value)

    make_old(proxy)
    message = too_old(proxy, f"{status} to GET /v1/peek")
    with pytest.raises(fencelock.FencelockError, match=f"^{message}$"):
        client.peek(name, "k")

    proxy.inject("refuse", *CLUSTER, status=404)  # it is no member
    with pytest.raises(fencelock.FencelockError, match="port is 2382"):
        client.peek(name, "k")


def test_unknown_field(new_client, proxy, name, monkeypatch):
    document = {"key": "k", "value": "", "novel": True}
    monkeypatch.setattr("fencelock._records.change_document", lambda *_: document)
    monkeypatch.setattr("fencelock._hedging.HEDGE_DELAY", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._hedging.MAX_HEDGE_DELAY", rig.TIMEOUT)
    monkeypatch.setattr("fencelock._cluster.MAX_HEDGE_DELAY", rig.TIMEOUT)
    lock = new_client(proxy.url).acquire(name)

    with pytest.raises(fencelock.FencelockError, match="^the body.*novel"):
        lock.put("k", "v")

    make_old(proxy)
    with pytest.raises(
        fencelock.FencelockError, match=too_old(proxy, ".*novel.*")
    ) as e:
        lock.put("k", "v")
    assert type(e.value) is fencelock.FencelockError

    # A member that does not say why leaves the refusal as certain as it is.
    monkeypatch.setattr("fencelock._cluster.EXPLAIN_TIMEOUT", 0.01)
    proxy.inject("hang", *CLUSTER)
    with pytest.raises(fencelock.FencelockError, match="^the body.*novel"):
        lock.put("k", "v")


def test_write_stays_uncertain(new_client, proxy, name):
    lock = new_client(proxy.url).acquire(name)
    make_old(proxy)
    proxy.inject("refuse", *COMMIT, status=404)
    proxy.inject("lose-answer", *COMMIT, count=1)
    with pytest.raises(fencelock.UncertainError, match="too old"):
        lock.put("k", "v")


def test_member_that_does_not_tell_its_namespace(new_client, proxy, name, monkeypatch):
    make_old(proxy, "namespace")
    assert new_client(proxy.url).peek(name, "k") is None

    monkeypatch.setenv("FENCELOCK_CLIENT_NAMESPACE", "fencelock")
    with pytest.raises(fencelock.FencelockError, match=too_old(proxy, ".*namespace")):
        new_client(proxy.url).peek(name, "k")
