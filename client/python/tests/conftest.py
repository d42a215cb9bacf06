import concurrent.futures
import functools
import os
import uuid

import pytest
import rig

import fencelock


def pytest_sessionstart():
    if "TEST_RIG" not in os.environ:
        pytest.exit("run: go run ../../test/clients /usr/bin/python3 -m pytest", 2)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """Let a busy machine stall for longer than a real caller would wait."""
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", rig.PATIENCE)
    monkeypatch.setattr("fencelock._claim.RELEASE_TIMEOUT", rig.PATIENCE)


@pytest.fixture
def name():
    return f"python/{uuid.uuid4().hex}"


@pytest.fixture
def connect(cluster):  # its clusters outlive the clients
    """Return a function that makes clients, whose locks have a long TTL by default."""
    clients = []

    def connect(*arguments, **settings):
        client = fencelock.Client(*arguments, **settings)
        for method in "lock", "semaphore", "once", "once_async":
            setattr(client, method, functools.partial(getattr(client, method), ttl=60))
        clients.append(client)
        return client

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def client(connect):
    return connect()


@pytest.fixture
def other(connect):
    """A second client, which stands for another process."""
    return connect()


@pytest.fixture
def proxy():
    proxy = rig.Proxy()
    yield proxy
    proxy.heal()


@pytest.fixture
def threads():
    pool = concurrent.futures.ThreadPoolExecutor(16)
    yield pool
    pool.shutdown(wait=False)


@pytest.fixture
def cluster():
    """Return a function that starts clusters for this test alone."""
    started = []

    def start(**options):
        started.append(rig.control("/clusters", **options))
        return started[-1]

    yield start
    for cluster in started:
        rig.call("DELETE", cluster["control"])
