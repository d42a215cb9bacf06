"""What a waiter gives back when its wait ends, in virtual time."""

import asyncio
import math

import pytest
import virtual
from virtual import A, B

import fencelock
from fencelock._dedup import DEDUP_SLOTS
from fencelock._local_queue import MAX_QUEUED


def start_waiters(client, count, **options):
    async def take():
        async with client.lock("a", **options):
            pass

    return [asyncio.create_task(take()) for _ in range(count)]


def dedup_slots_of_polls(sim):
    return sorted(
        int(poll.query["request"]) % DEDUP_SLOTS for poll in sim.open("POST locks")
    )


@pytest.mark.parametrize("end", ["cancel", "timeout", "grant", "denied", "not-held"])
@virtual.run
async def test_waiters_free_their_places_and_dedup_slots(sim, end):
    client = sim.client()
    sim.busy.add("a")
    first = start_waiters(client, 1)  # it stays, because an empty queue is dropped
    await asyncio.sleep(2)

    timeout = 2 if end == "timeout" else None
    waiters = start_waiters(client, MAX_QUEUED, timeout=timeout)
    waiters += start_waiters(client, 1, timeout=0.2)  # it never gets a place
    await asyncio.sleep(0.5)

    if end == "grant":
        sim.busy.clear()
    status = {"denied": 403, "not-held": 409}.get(end)
    with sim.fault("POST locks", status=status, problem=end, delay=0.1):
        await asyncio.sleep(3)
    await virtual.cancel(*waiters)

    sim.busy.add("a")
    waiters = start_waiters(client, 2 * MAX_QUEUED)
    await asyncio.sleep(0.5)
    assert dedup_slots_of_polls(sim) == list(range(1, MAX_QUEUED + 1))

    await virtual.cancel(*first, *waiters)
    await asyncio.sleep(31)
    assert len(sim.seen("DELETE sessions")) == 1


@virtual.run
async def test_waiter_takes_a_new_number_in_a_new_session(sim):
    client = sim.client()
    sim.busy.add("a")
    waiters = start_waiters(client, 1)

    for count in 2, 3:
        with sim.fault("PUT sessions", status=404, problem="gone"):
            await asyncio.sleep(12)

        # Two waiters with the same number would both get the lock.
        waiters += start_waiters(client, 1)
        await asyncio.sleep(0.5)
        assert dedup_slots_of_polls(sim) == list(range(1, count + 1))

    await virtual.cancel(*waiters)


@virtual.run
async def test_waiter_that_is_broken_takes_a_new_number(sim):
    with sim.fault("POST locks", status=409, problem="not-held", delay=0.1):
        (waiter,) = start_waiters(sim.client(), 1)
        await asyncio.sleep(0.15)

    await waiter
    numbers = [int(each.query["request"]) for each in sim.seen("POST locks")]
    assert numbers == [1, 1 + DEDUP_SLOTS, 1 + 2 * DEDUP_SLOTS]


@virtual.run
async def test_session_is_opened_after_others_have_failed_to(sim):
    client = sim.client()
    with sim.fault("POST sessions", status=401), pytest.raises(fencelock.DeniedError):
        await client.acquire_async("a")

    with sim.hang("POST sessions"):
        opener, follower = start_waiters(client, 2)
        await asyncio.sleep(1)
    await virtual.cancel(opener)

    assert follower.done(), "got a waiter without a session, want it to open one"
    await follower


@pytest.mark.parametrize("outage", [{"delay": math.inf}, {"status": 503}], ids=str)
@pytest.mark.parametrize("timeout", [2, 8, 60])  # the last outlasts the session
@pytest.mark.parametrize(
    "host, error", [(None, fencelock.UnavailableError), (A, fencelock.LockedError)]
)
@virtual.run
async def test_timeout_blames_the_holder_only_if_a_member_answers(
    sim, monkeypatch, outage, timeout, host, error
):
    monkeypatch.setattr("fencelock._claim.RELEASE_TIMEOUT", 5)
    sim.busy.add("a")
    (waiter,) = start_waiters(sim.client(A, B), 1, timeout=timeout)
    await asyncio.sleep(0.5)

    with sim.fault(host=host, **{"delay": 0.3, **outage}), pytest.raises(error):
        await waiter
    assert sim.now() < timeout + 2


async def outcomes(waiters):
    """Return the classes of the errors with which the waiters end."""
    return set(map(type, await asyncio.gather(*waiters, return_exceptions=True)))


@pytest.mark.parametrize("timeout", [0, 3])
@virtual.run
async def test_crowd_that_times_out_shares_its_last_attempts(sim, timeout):
    client = sim.client()
    sim.busy.add("a")
    first = start_waiters(client, 1)  # it stays, so both crowds find the same queue

    for _ in range(2):
        before = len(sim.seen("POST locks"))
        with sim.fault("POST locks", delay=0.09):
            crowd = start_waiters(client, 300, timeout=timeout)
            assert await outcomes(crowd) == {fencelock.LockedError}
        assert len(sim.seen("POST locks")) - before <= 5 * MAX_QUEUED

    await virtual.cancel(*first)


@pytest.mark.parametrize("outage", [{"delay": math.inf}, {"status": 503}], ids=str)
@virtual.run
async def test_crowd_that_times_out_in_an_outage_does_not_blame_the_holder(
    sim, monkeypatch, outage
):
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", 5)
    client = sim.client()
    sim.busy.add("a")
    first = start_waiters(client, MAX_QUEUED)
    earlier = start_waiters(client, 20, timeout=1)
    assert await outcomes(earlier) == {fencelock.LockedError}

    began = sim.now()
    with sim.fault(**outage):
        crowd = start_waiters(client, 100, timeout=3)
        assert await outcomes(crowd) == {fencelock.UnavailableError}
    assert sim.now() - began < 3 + 5 + 1

    await virtual.cancel(*first)


@virtual.run
async def test_refusal_answers_only_earlier_callers_of_the_same_mode(sim):
    client = sim.client()
    sim.busy.add("a")
    first = start_waiters(client, MAX_QUEUED)
    await asyncio.sleep(2)

    # The lock is freed while the refusals of eight tries are on their way.
    with sim.fault("POST locks", delay=0.09):
        refused = start_waiters(client, MAX_QUEUED, timeout=0)
        await asyncio.sleep(0.05)
        sim.busy.clear()
        later = start_waiters(client, 1, timeout=0)
        assert await outcomes(refused) == {fencelock.LockedError}
        assert await outcomes(later) == {type(None)}

    # Nor does a reader queue behind this client's writers.
    began = sim.now()
    await asyncio.gather(*start_waiters(client, 1, shared=True, timeout=3))
    assert sim.now() - began < 1

    await virtual.cancel(*first)
