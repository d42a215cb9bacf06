"""JWTs and certificates whose files are replaced again and again."""

import asyncio
import ssl
import types

import pytest
import virtual

from fencelock import _http, _tls


@pytest.fixture
def jwt_file(tmp_path):
    file = tmp_path / "jwt"
    file.write_text("a.b.1")
    return file


async def logins(sim, client):
    """Send a request, and return the JWT of each attempt."""
    sim.exchanges.clear()
    await client._sessions().send(_http.Request("inspect", "GET", "locks/a"))
    return [each.headers["Authorization"].split()[1] for each in sim.seen()]


@virtual.run
async def test_each_new_jwt_is_tried_until_it_works(sim, jwt_file):
    client = sim.client(jwt_file=jwt_file)
    assert await logins(sim, client) == ["a.b.1"]

    for old, new in ("a.b.1", "a.b.2"), ("a.b.2", "a.b.3"):
        jwt_file.write_text(new)
        sim.refused_jwts = {new}
        for _ in range(2):
            assert await logins(sim, client) == [new, old]
            await asyncio.sleep(6)
            assert await logins(sim, client) == [old]
            await asyncio.sleep(6)

        sim.refused_jwts = set()
        for _ in range(2):
            assert await logins(sim, client) == [new]


@virtual.run
async def test_expired_jwt_is_dropped_between_trials(sim, jwt_file):
    client = sim.client(jwt_file=jwt_file)
    assert await logins(sim, client) == ["a.b.1"]

    jwt_file.write_text("a.b.2")
    sim.refused_jwts = {"a.b.2"}
    await logins(sim, client)

    sim.refused_jwts = {"a.b.1"}
    with sim.fault(delay=0.1):
        assert await logins(sim, client) == ["a.b.1", "a.b.2"]


def test_tls_files_are_loaded_after_every_change(monkeypatch, tmp_path):
    ca = tmp_path / "ca.pem"

    def load(cafile):
        if ca.read_text() == "broken":
            raise ssl.SSLError("no certificate")
        return types.SimpleNamespace(ca=ca.read_text(), verify_flags=0)

    monkeypatch.setattr(ssl, "create_default_context", load)
    monkeypatch.setenv("FENCELOCK_CLIENT_CACERT", str(ca))
    ca.write_text("a")
    files = _tls.TLSFiles(None, False)

    for content, want in ("b", "b"), ("broken", "b"), ("c", "c"), ("a", "a"):
        ca.write_text(content)
        assert files.context().ca == want
        assert files.context() is files.context()
