"""The runs of a scheduled job: one for each tick."""

import contextlib
import dataclasses
import datetime
from collections.abc import Coroutine
from typing import Any, Literal

from ._claim import Claim
from ._errors import FencelockError, SkippedError, UncertainError
from ._http import Response
from ._settings import Options

MAX_ERROR = 1024  # characters that are sent; the cluster keeps as many bytes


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


def explain_expiry(options: Options, tick: datetime.datetime) -> Options:
    """Return options with which a timeout says that the tick has expired."""
    prefix = (
        f"job {options.name!r}: tick {tick.astimezone(datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"
        f" has expired after a wait of {options.timeout} s, and has not run here: "
    )
    return dataclasses.replace(options, timeout_prefix=prefix)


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
