"""Programs whose own tests freeze or fake time.

A fake affects every thread, and a client that it confuses can hang for good. So each
program runs in a process of its own.
"""

import pytest
import rig

FROZEN = "freezegun.freeze_time('2020-01-01')"
TICKING = "freezegun.freeze_time('2100-01-01', tick=True)"
TRAVELED = "time_machine.travel(0, tick=False)"
MOCKED = "mock.patch.multiple('time', time=lambda: 0, monotonic=lambda: 0, sleep=id)"
SLEEPLESS = "mock.patch('asyncio.sleep')"

PROGRAM = """
    import asyncio, sys, threading
    from unittest import mock
    import freezegun, time_machine

    name, busy = sys.argv[1:]
    fake = {fake}
    if {at_import}:
        fake.start()
    import fencelock, rig

    # The members grant a long TTL, which outlasts a stall, but renewals are due early.
    extend = fencelock._session.Session._extend
    renewals = threading.Semaphore(0)
    def extend_briefly(session, response):
        extend(session, response)
        session._due = response.sent + 0.1
        renewals.release()
    fencelock._session.Session._extend = extend_briefly

    def await_renewals():
        while renewals.acquire(blocking=False):
            pass
        for _ in range(2):  # the first may have been under way
            assert renewals.acquire(timeout=rig.TIMEOUT), "the renewals have stopped"

    async def asynchronous():
        async with fencelock.lock(name + "/async", ttl=60) as lock:
            assert not await lock.lost.wait(0.05)
            await lock.put("k", "v")

    with fencelock.lock(name, ttl=60) as outer:
        if not {at_import}:
            fake.start()
        await_renewals()
        with fencelock.lock(name + "/sync", ttl=60) as lock:
            assert not lock.lost.wait(0.05)
            lock.put("k", "v")
        asyncio.run(asynchronous())
        try:
            fencelock.acquire(busy, ttl=60, timeout=0.05)
        except (fencelock.LockedError, fencelock.UnavailableError):
            pass

        fake.stop()
        await_renewals()
        outer.put("k", "v")
"""


@pytest.mark.parametrize(
    "fake, at_import",
    [
        (FROZEN, False),
        (FROZEN, True),
        (TICKING, False),
        (TRAVELED, False),
        (MOCKED, False),
        (SLEEPLESS, True),
    ],
)
def test_locks_keep_to_real_time(fake, at_import, other, name):
    program = PROGRAM.format(fake=fake, at_import=at_import)
    with other.lock(f"{name}/busy") as busy:
        _, errors = rig.run_python(program, name, busy.name)
    assert not errors


def test_jump_of_the_clock(name):
    program = """
        import datetime, sys
        import fencelock, freezegun
        with freezegun.freeze_time("2020-01-01") as clock:
            with fencelock.lock(sys.argv[1], ttl=60, max_silence=600) as lock:
                clock.tick(datetime.timedelta(days=1))
                lock.put("k", "v")
            fencelock.once(sys.argv[1], lambda _, tick: print(tick), every=3600, ttl=60)
    """

    output, _ = rig.run_python(program, name)
    assert output == "2020-01-02 00:00:00+00:00\n"
