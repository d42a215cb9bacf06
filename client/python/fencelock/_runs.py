"""The runs of a scheduled job: one for each tick."""

import contextlib
import dataclasses
import datetime
import time
from collections.abc import Coroutine
from typing import Any, Literal

from ._claim import Claim
from ._errors import FenceError, FencelockError, SkippedError, UncertainError
from ._http import Response
from ._scopes import Scope

MAX_ERROR = 1024  # characters that are sent; the cluster keeps as many bytes

# These are in seconds, and the same as in Go and on the command line.
MAX_EARLY = 5  # how long before a tick a start already counts for it
UNKNOWN_PERIOD = 3600  # how long a caller waits if it has named a tick, but no period
MAX_PERIOD = 366 * 86400
ORIGIN = -62_135_596_800  # periods count from the year 1, which begins on a Monday


@dataclasses.dataclass(frozen=True)
class Run:
    """The run that has succeeded. If skipped is true, another caller has made it."""

    tick: datetime.datetime
    outcome: Literal["running", "succeeded", "failed", "interrupted"]
    owner: str
    token: int
    skipped: bool


def _parse(document: dict[str, Any], skipped: bool) -> Run:
    tick = datetime.datetime.fromisoformat(document["tick"])
    owner = document.get("owner", "")
    return Run(tick, document["outcome"], owner, int(document["token"]), skipped)


def schedule(
    every: int | None, tick: datetime.datetime | None, timeout: float | None
) -> tuple[datetime.datetime, float]:
    """Return the tick of a job that starts now, and how long it may wait."""
    if every is not None:
        _check_period(every)
    if tick is not None:
        _check_tick(tick)
    elif every is not None:
        start = int(time.time() + min(MAX_EARLY, every / 2))
        seconds = start - (start - ORIGIN) % every
        tick = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    else:
        raise TypeError("pass the job's period, such as every=3600, or its tick")
    return tick, (every or UNKNOWN_PERIOD) if timeout is None else timeout


def _check_period(every: int) -> None:
    if type(every) is bool or not isinstance(every, int):
        raise TypeError(f"every must be a whole number of seconds, not {every!r}")
    if not 1 <= every <= MAX_PERIOD:
        raise ValueError(f"every must be from 1 to {MAX_PERIOD} seconds, not {every}")


def _check_tick(tick: datetime.datetime) -> None:
    if not isinstance(tick, datetime.datetime):
        raise TypeError(f"the tick must be a datetime, not {type(tick).__name__}")
    if tick.utcoffset() is None or tick.microsecond:
        raise ValueError(
            "the tick must have a time zone, and be in whole seconds: it is the time"
            " for which the run is scheduled, the same on all hosts, and never a plain"
            " now()"
        )


def require_committed(scope: Scope) -> None:
    if scope.rolled_back:
        raise FenceError(
            f"the job of {scope.name!r} has returned, but all its fenced statements that"
            " may have written were rolled back, so the run has failed. Commit the"
            " transaction, even if it only reads. To go on after an error of the"
            " database, catch that outside a savepoint, such as a nested atomic()"
        )


async def _send_start(
    claim: Claim, tick: datetime.datetime, at_most_once: bool
) -> Response:
    request = claim.holder_request("start a run of", "POST", "runs")
    request.query = {
        "tick": tick.astimezone(datetime.UTC).isoformat(),
        "at_most_once": str(bool(at_most_once)).lower(),
    }
    return await claim.send(request)


async def start(
    claim: Claim, tick: datetime.datetime, at_most_once: bool
) -> Run | None:
    """Start a run. If the tick has succeeded already, return that run instead."""
    claim.stop_limits()  # a wait for the cluster is not the job's fault
    response = await _send_start(claim, tick, at_most_once)
    if response.problem != "skipped":
        response.field("tick")
        claim.restart_limits()
        return None
    run = _parse(response.json()["run"], skipped=True)
    if run.outcome != "succeeded" or run.tick.timestamp() != tick.timestamp():
        raise SkippedError(response.detail)
    claim.release()  # a loss from now on does not matter
    return run


def abandon(
    claim: Claim, tick: datetime.datetime, at_most_once: bool, error: BaseException
) -> None:
    """Record in the background that the job was never called, which frees its tick."""

    async def record() -> None:
        with contextlib.suppress(FencelockError):  # then it counts as interrupted
            # The first request may still be on its way. This one settles the matter.
            if (await _send_start(claim, tick, at_most_once)).problem != "skipped":
                await _record(claim, error, never_ran=True)

    if claim.engine.is_running():
        claim.engine.soon(lambda: claim.conclude(record()).close())


def finish(claim: Claim, error: BaseException | None) -> Coroutine[Any, Any, Run]:
    """Record how the run has ended, even if the caller stops waiting for that."""
    return claim.conclude(_record(claim, error))


async def _record(
    claim: Claim, error: BaseException | None, never_ran: bool = False
) -> Run:
    request = claim.holder_request("record the run of", "PUT", "runs")
    request.query = {"outcome": "succeeded"}
    if error is not None:
        request.query = {"outcome": "failed", "error": repr(error)[:MAX_ERROR]}
    if never_ran:
        request.query = {**request.query, "never_ran": "true"}
    try:
        response = await claim.send(request)
        response.field("outcome")
    except FencelockError as failure:
        if request.attempts > int(request.answered):
            raise UncertainError(
                f"the job has run, but its outcome may not be recorded: {failure}"
            ) from failure
        raise
    claim.release()  # a loss from now on does not matter
    return _parse(response.json(), skipped=False)
