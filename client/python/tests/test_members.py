"""Host names with several addresses, and endpoints of two clusters."""

import asyncio
import contextlib
import random
import select
import socket
import ssl
import threading
import urllib.parse

import pytest
import rig
import virtual
from virtual import A, B, C

import fencelock

HOST = "members.test"


def take(client, name):
    client.acquire(name).release()


def port_of(url):
    return urllib.parse.urlsplit(url).port


class Address:
    """A loopback address that forwards its connections to a proxy of the rig."""

    def __init__(self, host, port, target):
        self.host = host
        self.proxy = rig.Proxy(target)
        self._listener = socket.create_server((host, port))
        self.port = self._listener.getsockname()[1]
        self._sockets = []
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                far = socket.create_connection(("127.0.0.1", port_of(self.proxy.url)))
                self._sockets += near, far
                for pair in (near, far), (far, near):
                    threading.Thread(target=self._copy, args=pair, daemon=True).start()

    def _copy(self, source, sink):
        with contextlib.suppress(OSError):
            while received := source.recv(65536):
                sink.sendall(received)
            sink.shutdown(socket.SHUT_WR)

    def refuse(self):
        """Break all connections, and refuse new ones."""
        self._close(self._listener)
        self._accepting.join()
        while self._sockets:
            self._close(self._sockets.pop())

    def drop(self):
        """Break all connections, and let new ones hang, as a full backlog does."""
        self.refuse()
        self._listener = socket.create_server((self.host, self.port), backlog=0)
        self._sockets.append(socket.create_connection((self.host, self.port)))
        select.select([self._listener], [], [], rig.TIMEOUT)

    def ignore(self):
        """Accept connections and requests, but never answer."""
        self.proxy.inject("hang")

    def _close(self, connection):
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)  # which wakes its thread
        connection.close()


@pytest.fixture
def hosts(monkeypatch):
    """Return the resolver's table. The lookup of a name without addresses fails."""
    table = {}
    real = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        addresses = table.get(host, [host])
        if not addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "the resolver is down")
        return [found for a in addresses for found in real(a, *arguments, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return table


@pytest.fixture
def serve(hosts):
    """Return a function that gives HOST one address for each of the given members."""
    network = f"127.{random.randint(1, 254)}.{random.randint(1, 254)}"
    addresses = []

    def serve(targets):
        for number, target in enumerate(targets, 1):
            port = addresses[0].port if addresses else 0
            addresses.append(Address(f"{network}.{number}", port, target))
        hosts[HOST] = [address.host for address in addresses]
        return f"http://{HOST}:{addresses[0].port}", addresses

    yield serve
    for address in addresses:
        address.refuse()
        address.proxy.close()


def renew(lock, skip_time):
    """Let a renewal become due, and wait until it has succeeded."""
    session = lock._claim._session
    deadline = session._deadline
    skip_time(21)
    rig.eventually(lambda: session._deadline > deadline, timeout=30)


@pytest.mark.parametrize("fault", [Address.refuse, Address.drop, Address.ignore])
def test_failed_address_is_passed_over(serve, new_client, name, skip_time, fault):
    url, addresses = serve(rig.members())
    with new_client(url) as holder, holder.lock(name) as lock:
        used = next(a for a in addresses if a.proxy.requests("POST", "/v1/locks/"))
        fault(used)
        renew(lock, skip_time)

        with new_client(url) as newcomer:
            take(newcomer, f"{name}/other")
    assert rig.claims(name) == (0, 0)


@pytest.mark.parametrize("fault", [Address.refuse, Address.ignore])
def test_holder_follows_a_name_that_moves(
    serve, hosts, new_client, name, skip_time, fault
):
    url, (old, new) = serve(rig.members()[:2])
    hosts[HOST] = [old.host]
    with new_client(url) as holder, holder.lock(name) as lock:
        hosts[HOST] = [new.host]
        fault(old)
        renew(lock, skip_time)


def test_addresses_outlast_the_resolver(serve, hosts, new_client, name, skip_time):
    url, addresses = serve(rig.members()[:2])
    with new_client(url) as holder, holder.lock(name) as lock:
        hosts[HOST] = []
        next(a for a in addresses if a.proxy.requests("POST", "/v1/locks/")).refuse()
        renew(lock, skip_time)


def test_name_that_cannot_be_looked_up(hosts, new_client, name, caplog, threads):
    hosts["localhost"] = []
    client = new_client(f"localhost:{port_of(rig.members()[0])}")
    waiting = threads.submit(take, client, name)
    rig.eventually(lambda: "look up localhost" in caplog.text)

    hosts["localhost"] = ["127.0.0.1"]
    waiting.result(rig.TIMEOUT)


def test_tls_verifies_the_name(hosts, new_client, start_cluster, name):
    secure = start_cluster(tls=True)  # its certificate has localhost and 127.0.0.1
    port = port_of(secure["http"][0])
    context = ssl.create_default_context(cafile=secure["ca"])
    hosts["localhost"] = hosts[HOST] = ["127.0.0.2", "127.0.0.1"]

    with socket.create_server(("127.0.0.2", port)):  # it never answers
        take(new_client(f"localhost:{port}", ssl_context=context), name)

    with pytest.raises(fencelock.TLSError, match=f"not valid for '{HOST}'"):
        take(new_client(f"{HOST}:{port}", ssl_context=context), name)


def is_refused(client, name):
    try:
        take(client, name)
    except fencelock.FencelockError as error:
        assert "two clusters" in str(error)
        return True
    return False


def test_name_of_two_clusters_is_refused(serve, new_client, start_cluster, name):
    url, _ = serve([rig.members()[0], start_cluster()["http"][0]])
    with new_client(url) as client:
        rig.eventually(lambda: is_refused(client, name))


def test_late_answer_of_another_cluster_counts(
    new_client, start_cluster, name, monkeypatch
):
    monkeypatch.setattr("fencelock._cluster.SURVEY_INTERVAL", rig.TIMEOUT)
    foreign = rig.Proxy(start_cluster()["http"][0])
    foreign.inject("late-answer")
    client = new_client([rig.members()[0], foreign.url])
    take(client, name)

    foreign.heal()
    rig.eventually(lambda: is_refused(client, name), timeout=30)

    # The refusal lasts until the endpoints agree.
    foreign.inject("late-answer")
    assert is_refused(client, name)
    foreign.retarget(rig.members()[1])
    foreign.heal()
    rig.eventually(lambda: not is_refused(client, name))


def test_absent_member_is_asked_again(new_client, start_cluster, name, skip_time):
    foreign = rig.Proxy(start_cluster()["http"][0])
    foreign.inject("refuse")
    client = new_client([rig.members()[0], foreign.url])

    take(client, name)
    skip_time(1)  # past the first survey
    take(client, name)

    foreign.heal()
    skip_time(10)
    # Take only one lock. Among many, a slow request would be hedged to that member.
    is_refused(client, name)
    rig.eventually(lambda: any(r["status"] for r in foreign.requests()), timeout=30)
    rig.eventually(lambda: is_refused(client, name), timeout=30)


def test_first_lock_waits_for_slow_clusters(
    new_client, start_cluster, name, threads, monkeypatch
):
    """The wait for the other endpoints begins with the first answer."""
    ours, foreign = rig.Proxy(), rig.Proxy(start_cluster()["http"][0])
    for proxy in ours, foreign:
        proxy.inject("late-answer", "GET", "/v1/cluster")

    refused = threads.submit(is_refused, new_client([ours.url, foreign.url]), name)
    # The second request for the cluster's ID precedes the opening of the session.
    rig.eventually(lambda: len(ours.requests()) >= 2)

    monkeypatch.setattr("fencelock._cluster.SURVEY_GRACE", rig.TIMEOUT)
    ours.heal()
    rig.eventually(lambda: any(r["status"] for r in ours.requests("POST")))

    foreign.heal()
    assert refused.result(rig.TIMEOUT)


@virtual.run
async def test_name_is_followed_each_time_it_moves(sim):
    lock = await sim.client(HOST).acquire_async("a")
    for old, new in (A, B), (B, C), (C, A):
        sim.addresses = [new]
        with sim.hang(host=old):
            assert not await lock.lost.wait(40), f"got a loss, want renewals at {new}"

        members = lock._claim._sessions.cluster._members
        assert [member.address for member in members] == [new]


@virtual.run
async def test_absent_member_is_asked_once_in_every_interval(sim):
    client = sim.client(A, B)
    sim.foreign.add(B)
    with sim.fault(host=B, status=503):
        await client.acquire_async("first")
        sim.exchanges.clear()
        for i in range(11):
            await asyncio.sleep(4)
            await client.acquire_async(f"later/{i}")
    assert sim.times("GET cluster") == [12, 24, 36]

    await asyncio.sleep(4)
    await client.acquire_async("last")  # it starts a survey, but does not wait for it
    await asyncio.sleep(1)
    with pytest.raises(fencelock.FencelockError, match="two clusters"):
        await client.acquire_async("refused")
