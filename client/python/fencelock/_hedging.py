"""How long a request waits for an answer before it is duplicated.

This follows "Send less to slow members" in client/retries.md. Renewals have their own
rule and are not measured here: they stay prompt while writes wait for slow disks.
"""

import asyncio
from collections.abc import Collection
from typing import Any

from . import _clock
from ._http import Request, Response

# All durations are in seconds.
HEDGE_DELAY = 0.4
MAX_HEDGE_DELAY = 4.0  # a try has 5 s, and must still get past a hung member
EARLY_INTERVAL = 10.0  # between early duplicates

# A timer that is late by more than MAX_LAG shows that the process is short of processor
# time. Less than that is normal under a container's limit, which works in such periods.
MAX_LAG = 0.1
LAG_FACTOR = 4  # an answer takes about as many rounds of the event loop to be noticed
MAX_POSTPONEMENT = 2.5  # leaves a try the time to get past a hung member


async def wait_for_any(events: Collection[asyncio.Future[Any]], delay: float) -> bool:
    """Report whether an event ends within the delay, which grows if the process lags.

    The answer may then be here already, and a duplicate would only add to the lag.
    """
    left = MAX_POSTPONEMENT
    while True:
        due = _clock.now() + delay
        done, _ = await asyncio.wait(
            events, timeout=delay, return_when="FIRST_COMPLETED"
        )
        lag = _clock.now() - due
        if done or lag <= MAX_LAG or left <= 0:
            return bool(done)

        delay = min(LAG_FACTOR * lag, left)
        left -= delay


def _shows_recovery(request: Request) -> bool:
    """Report whether a prompt answer would show that the members have recovered.

    A write may take longer than a read does, and a poll's wait hides the time it took.
    """
    return not (request.method == "GET" or request.reads or request.wait)


class Hedging:
    """Adapts the delay of duplicates to the time that answers take."""

    def __init__(self) -> None:
        self.delay = HEDGE_DELAY
        self._early_due = 0.0

    def first_delay(self, request: Request) -> float:
        """Return the delay of a request's first duplicate.

        Now and then a write is duplicated early. Otherwise the client would stay with a
        slow member after the others have recovered.
        """
        now = _clock.now()
        if not _shows_recovery(request) or now < self._early_due:
            return self.delay

        self._early_due = now + EARLY_INTERVAL
        return HEDGE_DELAY

    def observe(self, request: Request, response: Response) -> None:
        """Learn from the first answer to a request."""
        now = _clock.now()
        if self.delay == HEDGE_DELAY:
            self._early_due = now + EARLY_INTERVAL

        least = HEDGE_DELAY if _shows_recovery(request) else self.delay
        took = now - response.began - request.wait
        self.delay = min(max(2 * took, least), MAX_HEDGE_DELAY)

    def back_off(self) -> None:
        """Learn from a request whose duplicates have not helped."""
        self.delay = min(2 * self.delay, MAX_HEDGE_DELAY)
