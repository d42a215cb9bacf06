"""The slots, duplicates, probes and connections of requests, in virtual time."""

import asyncio
import ssl
from unittest import mock

import pytest
import virtual
from virtual import A, B, C

from fencelock._cluster import LINGER, SLOTS
from fencelock._http import IDLE_TIMEOUT, Request


def send(client, name="a", **options):
    """Start a request, and return its task."""
    request = Request("inspect", "GET", f"locks/{name}", **options)
    return asyncio.create_task(client._sessions().cluster.send(request))


@pytest.mark.parametrize("wait", [0, 10], ids=["request", "poll"])
@pytest.mark.parametrize(
    "delay, canceled_after",
    [(0, 0.01), (60, 0.01), (0.5, 3), (60, 1)],
    ids=["answered", "canceled", "answered late", "canceled late"],
)
@virtual.run
async def test_slot_is_freed_exactly_once(sim, wait, delay, canceled_after):
    client = sim.client()
    with sim.fault(delay=delay):
        burst = [send(client, wait=wait) for _ in range(SLOTS + 3)]
        await asyncio.sleep(canceled_after)
        await virtual.cancel(*burst)

    for name in "soon", "later":  # before and after the timers of the first burst
        with sim.hang():
            burst = [send(client, name, wait=wait) for _ in range(SLOTS + 3)]
            await asyncio.sleep(0.01)
        assert len(sim.seen(f"GET locks/{name}")) == SLOTS

        await virtual.cancel(*burst)
        await asyncio.sleep(1)


@pytest.mark.parametrize("wait", [0, 10], ids=["request", "poll"])
@virtual.run
async def test_slow_requests_give_up_their_slots(sim, wait):
    client = sim.client()
    with sim.hang():
        burst = [send(client, i, wait=wait) for i in range(2 * SLOTS + 1)]
        await asyncio.sleep(1)

    assert len({each.line for each in sim.seen()}) == len(burst)


def tls_client(sim, handshake_cost):
    sim.handshake_cost = handshake_cost
    return sim.client(ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


@pytest.mark.parametrize("wait", [0, 10], ids=["request", "poll"])
@virtual.run
async def test_burst_in_a_busy_process_reuses_its_connections(sim, wait):
    client = tls_client(sim, handshake_cost=0.01)
    await asyncio.gather(*(send(client, wait=wait) for _ in range(SLOTS)))

    assert len(sim.connections) < SLOTS / 4


@virtual.run
async def test_burst_in_an_idle_process_connects_without_delay(sim):
    client = tls_client(sim, handshake_cost=0)
    with sim.hang():
        for _ in range(SLOTS):
            send(client)
        await asyncio.sleep(0.001)

    assert len(sim.connections) == SLOTS


@pytest.mark.parametrize(
    "ahead, behind",
    [({}, {"urgent": True}), ({"wait": 10}, {})],
    ids=["renewal behind requests", "request behind polls"],
)
@virtual.run
async def test_holder_connects_ahead_of_a_burst(sim, ahead, behind):
    client = tls_client(sim, handshake_cost=0.01)
    with sim.hang():
        for _ in range(SLOTS):
            send(client, **ahead)
        send(client, "holder", **behind)
        await asyncio.sleep(0.05)

    assert sim.seen("GET locks/holder")


@virtual.run
async def test_probe_connects_ahead_of_a_burst(sim):
    client = tls_client(sim, handshake_cost=0.1)
    with sim.hang():
        for _ in range(SLOTS):
            send(client)
        cluster = client._sessions().cluster
        await asyncio.sleep(0.1)
        asyncio.create_task(cluster._identify(next(iter(cluster._members))))
        await asyncio.sleep(0.5)

    assert sim.seen("GET cluster")


@virtual.run
async def test_canceled_requests_pass_their_turns_on(sim):
    client = tls_client(sim, handshake_cost=0.01)
    with sim.hang():
        burst = [send(client) for _ in range(SLOTS)]
        await asyncio.sleep(0.02)
        await virtual.cancel(*burst)
    assert len(sim.connections) < SLOTS

    await asyncio.wait_for(send(client), 0.1)


@virtual.run
async def test_attempts_are_bounded_and_end_soon_after_their_request(sim):
    client = sim.client(A, B)
    with sim.hang("GET locks"):
        request = send(client)
        await asyncio.sleep(60)
    assert len(sim.open()) == 5  # two for each member, and the latest

    await asyncio.sleep(5)
    assert request.done(), "got no answer after the outage, want one"
    await asyncio.sleep(LINGER)
    assert sim.open() == []
    assert client._sessions().cluster.failure is None

    with sim.hang():
        request = send(client)
        await asyncio.sleep(1)
    await virtual.cancel(request)
    assert sim.open() == []


@virtual.run
async def test_idle_connections_are_kept_for_as_long_as_members_answer(sim):
    client = sim.client(A, B)
    cluster = client._sessions().cluster
    with mock.patch.object(cluster, "close_idle") as close_idle:
        with sim.hang("GET locks/slow"):
            slow = send(client, "slow")
            for _ in range(10):
                await send(client)
                await asyncio.sleep(0.5)
            assert close_idle.call_count == 0

            await asyncio.sleep(10)
            assert close_idle.call_count == 1
            await virtual.cancel(slow)


@virtual.run
async def test_each_hung_member_delays_only_one_request(sim):
    client = sim.client(A, B)
    for hung in A, B, A, B:
        began = sim.now()
        with sim.hang(host=hung):
            for _ in range(3):
                await send(client)

        assert round(sim.now() - began, 1) == 0.4


@virtual.run
async def test_every_poll_is_probed_for_as_long_as_it_lasts(sim):
    client = sim.client(A, B, C)
    for hangs in False, True, True:
        with sim.hang("GET locks"):
            poll = send(client, wait=60)
            await asyncio.sleep(5)
            assert [each.host for each in sim.open("GET locks")] == [A]

            if hangs:
                with sim.hang(host=A):
                    await asyncio.sleep(2)
                assert [each.host for each in sim.open("GET locks")] == [A, B]

        await virtual.cancel(poll)
        sim.exchanges.clear()
        await asyncio.sleep(5)
        assert sim.seen() == []


@virtual.run
async def test_late_answer_does_not_reach_the_next_request(sim):
    client = sim.client()
    with sim.fault(delay=0.2):
        abandoned = send(client, "first")
        await asyncio.sleep(0.1)
        await virtual.cancel(abandoned)

        assert (await send(client, "second")).field("name") == "second"


@virtual.run
async def test_connection_is_reused_until_it_is_idle_for_too_long(sim):
    client = sim.client()
    for _ in range(3):
        await send(client)
        await asyncio.sleep(IDLE_TIMEOUT - 1)
    assert len(sim.connections) == 1

    await asyncio.sleep(2)
    await send(client)
    assert [each.is_closing() for each in sim.connections] == [True, False]


async def take(client, timeout=0, name="a"):
    async with client.lock(name, timeout=timeout):
        pass


@pytest.mark.parametrize("hosts", [[A], [A, B, C]], ids=len)
@pytest.mark.parametrize("timeout", [0, 30])
@pytest.mark.parametrize("delay", [0.6, 1.5, 2.2, 3.5])
@virtual.run
async def test_slow_members_get_few_duplicates(sim, monkeypatch, hosts, timeout, delay):
    monkeypatch.setattr("fencelock._http.IDLE_TIMEOUT", virtual.MAX_TIME)
    client = sim.client(*hosts)
    with sim.fault("POST", delay=delay), sim.fault("DELETE", delay=delay):
        await take(client, timeout)
        for _ in range(10):
            await send(client)  # reads and renewals are still prompt
            sim.exchanges.clear()
            await take(client, timeout)
            assert len(sim.seen("POST") + sim.seen("DELETE")) <= 3

    assert not any(each.is_closing() for each in sim.connections)


@pytest.mark.parametrize("hosts", [[A], [A, B, C]], ids=len)
@pytest.mark.parametrize("delay", [0.6, 0.9, 2.2, 3.5])
@virtual.run
async def test_try_outlasts_connections_that_drop_after_slow_answers(sim, hosts, delay):
    client = sim.client(*hosts)
    await take(client)

    for _ in range(2):
        with sim.fault(delay=delay):
            await asyncio.gather(*(take(client, name=name) for name in "abcdefgh"))
        await asyncio.sleep(delay)  # the slower attempts end
        sim.drop_connections()

        began = sim.now()
        await take(client)
        assert sim.now() - began < 5


@virtual.run
async def test_client_leaves_the_only_member_that_stays_slow(sim):
    client = sim.client(A, B)
    for slow in A, B:
        with sim.fault("DELETE", delay=2.2):
            await take(client)
        with sim.fault(host=slow, delay=2.2):
            for _ in range(4):
                await take(client)

            began = sim.now()
            await take(client)
            assert round(sim.now() - began, 1) == 0


@virtual.run
async def test_poll_that_ends_on_time_does_not_shorten_the_delay(sim):
    client = sim.client(A, B)
    cluster = client._sessions().cluster
    with sim.fault("GET locks", delay=2.2):
        await send(client)

    with sim.fault("POST locks", delay=10, status=423):
        await cluster.send(Request("lock", "POST", "locks/a", wait=10))
    assert cluster.hedging.delay == 4


@virtual.run
async def test_time_in_a_queue_is_not_slowness(sim):
    client = sim.client(A, B)
    with sim.fault("GET locks", delay=8):
        await send(client, wait=10)

    with sim.hang(host=A):
        await send(client)
    assert round(sim.now(), 1) == 8.4


@virtual.run
async def test_poll_stays_with_a_member_that_is_as_slow_as_before(sim):
    client = sim.client(A, B, C)
    with sim.fault(delay=2.2):
        await send(client)
        with sim.fault("GET locks", delay=10):
            await send(client, "polled", wait=10)

    assert len(sim.seen("GET locks/polled")) == 1


@virtual.run
async def test_no_attempt_is_sent_after_a_refusal(sim):
    with sim.fault("GET cluster", host=A, delay=1):
        with sim.fault("GET locks", host=B, status=403):
            await send(sim.client(A, B))
    await asyncio.sleep(LINGER)

    assert [each.host for each in sim.seen("GET locks")] == [B]
