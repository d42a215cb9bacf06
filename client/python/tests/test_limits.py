"""Limits on silence and duration. Most tests move the clock, by less than the TTL."""

import asyncio
import contextlib
import datetime
import json
import math
import urllib.error

import pytest
import rig
import stacks
import virtual

import fencelock
from fencelock import _limits

TICK = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)
SILENT = "the holder gave it up after 30s without progress"


def recorded_reason(lock):
    """Wait until a lock has been broken, and return the reason."""
    url = f"{rig.members()[0]}/v1/verify/{lock.name}"
    headers = {"Fencing-Token": lock._claim.sequencer}
    reasons = []

    def is_gone():
        try:
            rig.call("GET", url, headers=headers)
        except urllib.error.HTTPError as refusal:
            reasons.append(json.load(refusal).get("break", {}).get("reason"))
        return reasons

    rig.eventually(is_gone)
    return reasons[0]


def test_blocked_event_loop_loses_only_that_lock(client, other, name):
    async def hang():
        async with client.lock(name + "/beside") as beside:
            with pytest.raises(fencelock.OverdueError, match="1s without progress"):
                async with client.lock(name, max_silence=1) as lock:
                    other.acquire(name, timeout=rig.TIMEOUT / 2)
                    told = lock._claim.lifetime.error
                    assert told, "it was given up before it was told"
                    with pytest.raises(fencelock.OverdueError):
                        await lock.put("key", "late")
            await beside.put("key", "still held")
        return lock

    lock = asyncio.run(hang())
    assert recorded_reason(lock) == "the holder gave it up after 1s without progress"


@pytest.mark.parametrize("mode", [{}, {"shared": True}, {"limit": 2}], ids=str)
def test_late_progress_revives_nothing(client, name, skip_time, mode):
    lock = client.acquire(name, max_silence=30, **mode)
    skip_time(30)
    lock.progress()

    with pytest.raises(fencelock.OverdueError, match=SILENT):
        lock.check()
    with pytest.raises(fencelock.OverdueError, match=SILENT):
        lock.release()
    assert recorded_reason(lock) == SILENT


def test_every_call_takes_limits(client, name, skip_time):
    def hang(*_):
        skip_time(2)

    async def hang_async(*_):
        hang()

    async def release_async(name, **limits):
        lock = await client.acquire_async(name, **limits)
        hang()
        await lock.release()

    for call in (
        lambda **limits: client.lock(name, **limits)(hang)(),
        lambda **limits: client.semaphore(name, 2, **limits)(hang)(),
        lambda **limits: client.once(name, hang, tick=TICK, **limits),
        lambda **limits: asyncio.run(release_async(name, **limits)),
        lambda **limits: asyncio.run(
            client.once_async(name, hang_async, tick=TICK, **limits)
        ),
    ):
        with pytest.raises(fencelock.OverdueError, match="2s without progress"):
            call(max_silence=2)
        with pytest.raises(fencelock.OverdueError, match="holding it for 2s"):
            call(max_duration=2)

    assert rig.inspect(name)["last_run"]["outcome"] == "interrupted"
    assert "the holder gave it up" in rig.inspect(name)["last_run"]["error"]


@pytest.mark.parametrize(
    "step, is_progress",
    [
        (lambda lock: lock.progress(), True),
        (lambda lock: lock.put("key", "value"), True),
        (lambda lock: lock.delete("key"), True),
        (lambda lock: lock.get("key"), False),
    ],
)
def test_what_is_progress(client, name, skip_time, step, is_progress):
    lock = client.acquire(name, max_silence=30)

    skip_time(15)
    step(lock)
    skip_time(15)
    assert lock.lost.is_set() != is_progress


def test_progress_does_not_extend_the_duration(client, name, skip_time, monkeypatch):
    monkeypatch.setattr("fencelock._session.CLOSE_TIMEOUT", rig.TIMEOUT)
    lock = client.acquire(name, max_silence=25, max_duration=30)

    for _ in range(3):
        skip_time(10)
        lock.progress()
    client.close()

    assert recorded_reason(lock) == "the holder gave it up after holding it for 30s"


@pytest.mark.parametrize("kind", [stacks.Plain, stacks.Django, stacks.Asyncpg])
@pytest.mark.parametrize("commits", [True, False])
def test_only_a_commit_is_progress(client, stack, account, skip_time, commits):
    first = client.acquire(f"a/{account.name}", max_silence=30)
    lock = client.acquire(account.name, max_silence=30)

    skip_time(15)
    with contextlib.suppress(KeyError), stack.transaction(first, lock):
        stack.execute(account.set(90))
        if not commits:
            raise KeyError
    skip_time(15)

    assert first.lost.is_set() != commits
    assert lock.lost.is_set() != commits


def test_released_if_the_break_fails(new_client, proxy, name, skip_time, monkeypatch):
    monkeypatch.setattr("fencelock._claim.BREAK_TIMEOUT", 0.1)
    proxy.inject("refuse", "POST", "/v1/break/")

    new_client(proxy.url).acquire(name, max_silence=30)
    skip_time(30)
    rig.await_claims(name, 0, 0, timeout=20)


def test_limits_end_with_the_work(client, other, name, skip_time, monkeypatch):
    real = fencelock._claim.Claim.send

    async def slow(claim, request):
        if ended:
            ended.clear()
            skip_time(20)
        return await real(claim, request)

    ended = []
    monkeypatch.setattr("fencelock._claim.Claim.send", slow)
    with client.lock(name, max_duration=20):
        ended.append(True)
    assert not other.once(name, print, tick=TICK, max_duration=20).skipped


def test_limits_begin_with_the_job(client, name, skip_time, monkeypatch):
    real = fencelock._claim.Claim.send

    async def slow(claim, request):
        if request.purpose.startswith("start a run"):
            skip_time(30)
        return await real(claim, request)

    monkeypatch.setattr("fencelock._claim.Claim.send", slow)
    limits = {"max_silence": 30, "max_duration": 30}
    assert not client.once(name, print, tick=TICK, **limits).skipped


def test_claim_shows_its_limits(new_client, proxy, name):
    new_client(proxy.url).acquire(name, max_silence=30.5, max_duration=3600)
    sent = str(proxy.requests("POST", "/v1/locks/"))
    assert "max_silence=30.5" in sent and "max_duration=3600" in sent


@pytest.mark.parametrize("option", ["max_silence", "max_duration"])
def test_bad_limits_send_nothing(new_client, proxy, name, option):
    client = new_client(proxy.url)
    for bad in -1, 0.999, math.nan, math.inf, True, "30", datetime.timedelta(1):
        with pytest.raises((ValueError, TypeError), match=option):
            client.once(name, print, tick=TICK, **{option: bad})
    assert not proxy.requests()


def test_limits_are_written_as_in_go():
    got = [_limits._format(limit) for limit in (1.1, 59.999, 60, 90.5, 3600, 90_061)]
    assert got == ["1.1s", "59.999s", "1m0s", "1m30.5s", "1h0m0s", "25h1m1s"]


@virtual.run
async def test_silence_counts_from_the_latest_progress(sim):
    client = sim.client()
    async with client.lock("released", max_silence=5):
        pass

    lock = await client.acquire_async("a", max_silence=5)
    for _ in range(4):
        await asyncio.sleep(4)
        lock.progress()

    await asyncio.sleep(20)
    assert sim.times("POST break") == [16 + 5]


@pytest.mark.parametrize("limit", ["max_silence", "max_duration"])
@virtual.run
async def test_hung_job_is_given_up_after_a_slow_start(sim, limit):
    async def hang(*_):
        await asyncio.sleep(20)

    with sim.fault("POST runs", delay=2), pytest.raises(fencelock.OverdueError):
        await sim.client().once_async("a", hang, tick=TICK, **{limit: 1})
    assert sim.times("POST break") == [2 + 1]
