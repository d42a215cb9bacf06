"""A session over many renewals, in virtual time. One is due every 10 s."""

import asyncio
import math

import pytest
import virtual
from virtual import A, B, C

import fencelock

RENEW = "PUT sessions"

every_outage = pytest.mark.parametrize(
    "outage", [{"delay": math.inf}, {"status": 503}, {"status": 401}], ids=str
)


@every_outage
@virtual.run
async def test_deadline_counts_from_the_last_successful_send(sim, outage):
    lock = await sim.client().acquire_async("a")
    with sim.fault(RENEW, delay=0.3):
        await asyncio.sleep(45)
    assert sim.times(RENEW) == [10, 20, 30, 40]

    with sim.fault(RENEW, **outage):
        await lock.lost.wait(60)
    assert round(sim.now(), 1) == 40 + 27

    sim.exchanges.clear()
    await asyncio.sleep(30)
    assert sim.seen(RENEW) == []


@every_outage
@virtual.run
async def test_holder_outlasts_one_outage_after_another(sim, outage):
    lock = await sim.client(A, B).acquire_async("a")
    for _ in range(5):
        with sim.fault(RENEW, **outage):
            await asyncio.sleep(11)
        assert not await lock.lost.wait(30), "got a lost lock, want it renewed"
    assert sim.open(RENEW) == []

    # An outage that is over is not the reason for a later loss.
    lock._claim._session._deadline = sim.now()
    with pytest.raises(fencelock.LostError, match="paused"):
        lock.check()


@virtual.run
async def test_duplicates_wait_longer_only_after_a_slow_renewal(sim):
    await sim.client(A, B, C).acquire_async("a")
    await asyncio.sleep(5)

    attempts = []
    for delay in 0.6, 0.6, 0, 0.6, 0.6:
        sim.exchanges.clear()
        with sim.fault(RENEW, delay=delay):
            await asyncio.sleep(10)
        attempts.append(len(sim.seen(RENEW)))

    assert attempts == [2, 1, 1, 2, 1]


@pytest.mark.parametrize("lists_claims, within", [(True, 11), (False, 41)])
@virtual.run
async def test_every_break_is_noticed(sim, lists_claims, within):
    sim.lists_claims = lists_claims
    client = sim.client()
    healthy = await client.acquire_async("healthy")

    for name in "abc":
        lock = await client.acquire_async(name)
        await asyncio.sleep(within)  # the cluster confirms the lock at least once

        sim.held.remove(str(lock.sequencer))
        with sim.hang("GET verify"):
            await asyncio.sleep(within)
        assert await lock.lost.wait(within), f"got {name} held, want it lost"

    healthy.check()


@virtual.run
async def test_claims_are_verified_after_each_interval_without_a_list(sim):
    await sim.client().acquire_async("a")
    await asyncio.sleep(25)

    sim.lists_claims = False
    await asyncio.sleep(90)
    assert sim.times("GET verify") == [50, 80, 110]


@virtual.run
async def test_session_ends_a_ttl_after_its_last_release(sim):
    client = sim.client()
    for _ in range(2):
        async with client.lock("a"):
            await asyncio.sleep(40)
        await asyncio.sleep(29)
        assert sim.seen("DELETE sessions") == []

    await asyncio.sleep(2)
    assert len(sim.seen("DELETE sessions")) == 1

    sim.exchanges.clear()
    await asyncio.sleep(30)
    assert sim.seen() == []

    lock = await client.acquire_async("a")
    assert not await lock.lost.wait(40), "got a lost lock, want a new session renewed"


@pytest.mark.parametrize("shared", [False, True])
@virtual.run
async def test_session_with_only_a_waiter_is_not_idle(sim, shared):
    sim.busy.add("a")
    waiting = asyncio.create_task(sim.client().acquire_async("a", shared=shared))
    await asyncio.sleep(100)
    assert sim.seen("DELETE") == [], "want the waiter to keep its place in the queue"

    sim.busy.clear()
    lock = await waiting
    lock.check()
    assert len(sim.seen("POST sessions")) == 1


@virtual.run
async def test_refused_release_is_retried_after_each_renewal(sim, monkeypatch):
    monkeypatch.setattr("fencelock._claim.RELEASE_TIMEOUT", 5)
    lock = await sim.client().acquire_async("a")
    with sim.hang("GET verify"):
        with sim.fault("DELETE locks", status=429, delay=0.1):
            releasing = asyncio.create_task(lock.release())
            await asyncio.sleep(25)
        await releasing
        await asyncio.sleep(1)

    assert sim.times("DELETE locks") == [0, 10, 20, 30]
    assert sim.open("GET verify") == []
