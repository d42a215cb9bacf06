"""The clocks by which locks expire, and by which the engine waits.

The members count real time, so the client must too, even while a program's tests fake
it. They replace time.monotonic and asyncio.sleep for all threads, so the package calls
neither. freezegun leaves clock_gettime alone, and time-machine only moves its wall clock.
"""

import asyncio
import functools
import sys
import time

if sys.platform == "win32":
    # Windows has no clock_gettime. freezegun would find a plain alias, and replace it.
    monotonic = functools.partial(time.monotonic)
else:
    monotonic = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)


def now() -> float:
    """Return seconds on a clock that keeps running while the machine is suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    else:
        return monotonic()


async def sleep(seconds: float) -> None:
    """Wait like asyncio.sleep, whose mock would return without yielding to the loop."""
    elapsed = asyncio.Event()
    timer = asyncio.get_running_loop().call_later(seconds, elapsed.set)
    try:
        await elapsed.wait()
    finally:
        timer.cancel()
