"""Repeated work slows down when it does not help, and ends with its purpose."""

import asyncio
import contextlib

import fencelock
import pytest
import virtual
from test_requests import send, take, tls_client
from virtual import A, B, C, Simulation


@pytest.fixture(autouse=True)
def real_try(long_timeouts: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", 5)


async def tries(client: fencelock.Client) -> bool:
    with contextlib.suppress(fencelock.UnavailableError):
        await take(client)
        return True
    return False


@virtual.run
async def test_lag_of_the_process_causes_no_duplicate(sim: Simulation) -> None:
    client = sim.client(A, B, C)
    await send(client)
    with sim.lag(0.2), sim.fault(delay=0.7):
        await send(client, "lagging")

    assert [each.host for each in sim.seen("GET locks/lagging")] == [A]


@virtual.run
async def test_lagging_process_gets_past_a_hung_member(sim: Simulation) -> None:
    client = sim.client(A, B)
    await send(client)
    with sim.lag(0.12), sim.hang(host=A):
        await send(client)

    assert sim.seen("GET locks")[-1].time < 5


@virtual.run
async def test_duplicates_slow_down_while_no_member_answers(sim: Simulation) -> None:
    client = sim.client(A, B, C)
    await send(client)
    counts = []
    for _ in range(5):
        sim.exchanges.clear()
        with sim.hang():
            request = send(client)
            await asyncio.sleep(5)
            await virtual.cancel(request)
        counts.append(len(sim.seen()))
    assert counts == [7, 5, 4, 2, 2]

    await take(client)  # a prompt write restores the delay
    assert client._sessions().cluster.hedging.delay == 0.4


@virtual.run
async def test_refusals_and_short_waits_slow_nothing_down(sim: Simulation) -> None:
    client = sim.client(A, B, C)
    await client._sessions().cluster.require_one()
    with sim.hang(), sim.fault(host=C, status=503):
        assert not await tries(client)
    with sim.hang():
        request = send(client)
        await asyncio.sleep(2)
        await virtual.cancel(request)

    assert client._sessions().cluster.hedging.delay == 0.4


@pytest.mark.parametrize("hosts", [[A], [A, B, C]], ids=len)
@pytest.mark.parametrize("seconds", [8, 20])
@virtual.run
async def test_tries_outlast_handshakes_that_take_longer_than_a_try(
    sim: Simulation, hosts: list[str], seconds: int
) -> None:
    client = sim.client(*hosts)
    sim.handshake_time = seconds
    while not await tries(client):
        assert sim.now() < seconds + 10


@virtual.run
async def test_slow_handshake_does_not_use_up_a_session(sim: Simulation) -> None:
    sim.handshake_time = 10
    lock = await sim.client().acquire_async("a", timeout=60)
    with sim.hang():
        await lock.lost.wait(60)

    assert round(sim.now() - sim.seen("POST sessions")[0].time) == 27


@virtual.run
async def test_late_probe_keeps_its_connection(sim: Simulation) -> None:
    client = sim.client(A, B)
    await send(client)
    with sim.fault("GET cluster", host=A, delay=2), sim.fault("GET locks", delay=4):
        await send(client, wait=10)

    probed = [each for each in sim.connections if each._exchange.line == "GET cluster"]
    assert [each.is_closing() for each in probed] == [False]


@virtual.run
async def test_release_is_retried_as_long_as_its_session_lives(sim: Simulation) -> None:
    lock = await sim.client(A, B).acquire_async("a")
    with sim.hang("DELETE"):
        await lock.release()
        await asyncio.sleep(300)
        assert sim.now() - sim.seen("DELETE locks")[-1].time <= 4

        with sim.hang():
            await asyncio.sleep(30)
            sim.exchanges.clear()
            await asyncio.sleep(60)

    assert sim.seen() == []


@virtual.run
async def test_clients_of_a_process_take_turns_to_connect(sim: Simulation) -> None:
    requests = [send(tls_client(sim, handshake_cost=0.01)) for _ in range(50)]
    await asyncio.wait(requests, return_when="FIRST_COMPLETED")
    assert len(sim.dials) < 25

    await asyncio.gather(*requests)
