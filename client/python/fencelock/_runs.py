"""The runs of a scheduled job: one for each tick."""

import asyncio
import dataclasses
import datetime
from collections.abc import Coroutine
from typing import Any, Literal

from ._claim import Claim
from ._errors import FenceError, FencelockError, SkippedError, UncertainError
from ._scopes import Scope

MAX_ERROR = 1024  # characters that are sent; the cluster keeps as many bytes
EXCUSE_INTERVAL = 0.25  # seconds; a quarter of the shortest limit on silence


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


def check_tick(tick: datetime.datetime) -> None:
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


async def _excuse_silence(claim: Claim) -> None:
    """Report progress until cancelled: a wait for the cluster is not the job's fault."""
    while True:
        await asyncio.sleep(EXCUSE_INTERVAL)
        claim.progress()


async def start(
    claim: Claim, tick: datetime.datetime, at_most_once: bool
) -> Run | None:
    """Start a run. If the tick has succeeded already, return that run instead."""
    request = claim.holder_request("start a run of", "POST", "runs")
    request.query = {
        "tick": tick.astimezone(datetime.UTC).isoformat(),
        "at_most_once": str(bool(at_most_once)).lower(),
    }
    excusing = claim.engine.spawn(_excuse_silence(claim))
    try:
        response = await claim.send(request)
    finally:
        excusing.cancel()
    if response.problem != "skipped":
        response.field("tick")
        claim.progress()
        return None
    run = _parse(response.json()["run"], skipped=True)
    if run.outcome != "succeeded" or run.tick.timestamp() != tick.timestamp():
        raise SkippedError(response.detail)
    claim.release()  # a loss from now on does not matter
    return run


def finish(claim: Claim, error: BaseException | None) -> Coroutine[Any, Any, Run]:
    """Record how the run has ended, even if the caller stops waiting for that."""
    return claim.conclude(_record(claim, error))


async def _record(claim: Claim, error: BaseException | None) -> Run:
    request = claim.holder_request("record the run of", "PUT", "runs")
    request.query = {"outcome": "succeeded"}
    if error is not None:
        request.query = {"outcome": "failed", "error": repr(error)[:MAX_ERROR]}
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
