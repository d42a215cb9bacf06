"""The runs of a scheduled job: one for each tick."""

import asyncio
import contextlib
import dataclasses
import datetime
import time
from collections.abc import Coroutine
from typing import Any, Literal

from . import _clock
from ._claim import ANSWER_TIMEOUT, Claim
from ._errors import FencelockError, SkippedError, UnavailableError, UncertainError
from ._http import Request, Response
from ._session import Sessions
from ._settings import Options

MAX_ERROR = 1024  # characters that are sent; the cluster keeps as many bytes
DEFAULT_WAIT = 3600  # seconds, if the time between two ticks is not known


@dataclasses.dataclass(frozen=True)
class Run:
    """A successful run. If skipped is true, another caller ran the job."""

    tick: datetime.datetime
    outcome: Literal["running", "succeeded", "failed", "interrupted"]
    owner: str
    token: int
    skipped: bool


def _parse(document: dict[str, Any], skipped: bool) -> Run:
    tick = datetime.datetime.fromisoformat(document["tick"])
    owner = document.get("owner", "")
    return Run(tick, document["outcome"], owner, int(document["token"]), skipped)


@dataclasses.dataclass(frozen=True)
class Due:
    """A run that is due."""

    tick: datetime.datetime  # as the caller gave it, or with the offset of its zone
    query: dict[str, object]  # the other parameters that start the run
    options: Options  # of its lock, with the time that it may still wait


class Schedule:
    """The arguments of a call that say which tick it runs.

    A member computes the tick, but from this host's clock, which the scheduler follows.
    """

    def __init__(
        self,
        cron: str | None,
        every: int | None,
        zone: str | None,
        tick: datetime.datetime | None,
    ) -> None:
        if cron is None and every is None:
            if tick is None:
                raise TypeError('pass cron, such as "0 2 * * *", or every, or tick')
            if zone is not None:
                raise TypeError("a zone needs cron or every: pass one, or leave it out")
        if every is not None and (type(every) is not int or every < 1):
            raise TypeError(f"every must be a positive number of seconds: {every!r}")
        for name, text in ("cron", cron), ("zone", zone):
            if text is not None and not (isinstance(text, str) and text):
                raise TypeError(f"{name} must be a string that is not empty: {text!r}")
        if tick is not None:
            _check_tick(tick)

        given = {"cron": cron, "every": every, "zone": zone}
        self._query: dict[str, object] = {k: v for k, v in given.items() if v}
        self._every = every
        self._tick = tick
        self._now = datetime.datetime.fromtimestamp(time.time(), datetime.UTC)

    async def resolve(
        self, sessions: Sessions, options: Options, at_most_once: bool
    ) -> Due:
        """Find out which tick is due. The time that this takes counts as waiting."""
        tick = self._tick
        wait = float(DEFAULT_WAIT)
        spent = 0.0
        if self._query:
            began = _clock.now()
            response = await self._ask(sessions, options)
            tick = tick or datetime.datetime.fromisoformat(response.field("tick"))
            wait = response.field("wait")
            spent = _clock.now() - began
        assert tick is not None

        utc = tick.astimezone(datetime.UTC)
        if options.timeout is not None:
            wait = options.timeout
        prefix = (
            f"job {options.name!r}: tick {utc:%Y-%m-%dT%H:%M:%SZ} has expired after a"
            f" wait of {wait:g} s, and has not run here: "
        )

        left = max(wait - spent, 0)
        options = dataclasses.replace(options, timeout=left, timeout_prefix=prefix)
        query = {**self._query, "at_most_once": str(bool(at_most_once)).lower()}
        return Due(tick, query, options)

    async def _ask(self, sessions: Sessions, options: Options) -> Response:
        query = {**self._query, "now": self._now.isoformat()}
        if self._tick is None:
            query["utc_offsets"] = f"{-time.timezone},{-time.altzone}"
        request = Request(f"find the tick of {options.name!r}", "GET", "tick", query)

        timeout = options.timeout
        if timeout is None:
            timeout = self._every or DEFAULT_WAIT
        try:
            async with asyncio.timeout(max(timeout, ANSWER_TIMEOUT)):
                response = await sessions.send(request)
        except TimeoutError:
            raise UnavailableError(
                f"job {options.name!r}: its tick has expired after a wait of {timeout}"
                f" s, and has not run here: no member has answered ({request.failure})"
            ) from request.failure

        if response.problem == "invalid-tick" or response.status == 422:
            raise ValueError(f"job {options.name!r}: {response.detail}")
        return response


def _check_tick(tick: datetime.datetime) -> None:
    if not isinstance(tick, datetime.datetime):
        raise TypeError(f"the tick must be a datetime, not {type(tick).__name__}")
    if tick.utcoffset() is None or tick.microsecond:
        raise ValueError(
            "the tick must have a time zone, and be in whole seconds: it is the time"
            " for which the run is scheduled, the same on all hosts, and never a plain"
            " now()"
        )


async def _send_start(claim: Claim, due: Due) -> Response:
    request = claim.holder_request("start a run of", "POST", "runs")
    request.query = {**due.query, "tick": due.tick.astimezone(datetime.UTC).isoformat()}
    return await claim.send(request)


async def start_run(claim: Claim, due: Due) -> Run | None:
    """Start a run. If the tick has succeeded already, return that run instead."""
    claim.stop_limits()  # a wait for the cluster is not the job's fault
    response = await _send_start(claim, due)
    if response.problem != "skipped":
        response.field("tick")
        claim.restart_limits()
        return None

    run = _parse(response.json()["run"], skipped=True)
    if run.outcome != "succeeded" or run.tick.timestamp() != due.tick.timestamp():
        raise SkippedError(response.detail)
    claim.release()  # a loss from now on does not matter
    return run


def abandon_run(claim: Claim, due: Due, error: BaseException) -> None:
    """Record in the background that the job was never called, which frees its tick."""

    async def record() -> None:
        with contextlib.suppress(FencelockError):  # the run then counts as interrupted
            # The first request may still be in flight, so repeat it to get an outcome.
            if (await _send_start(claim, due)).problem != "skipped":
                await _record(claim, error, never_ran=True)

    if claim.engine.is_running():
        claim.engine.soon(lambda: claim.conclude(record()).close())


def finish_run(claim: Claim, error: BaseException | None) -> Coroutine[Any, Any, Run]:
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

    full = False  # the write that fills the store is applied even though it is refused
    try:
        response = await claim.send(request)
        full = response.problem == "full"
        response.field("outcome")
    except FencelockError as failure:
        if full or request.attempts > int(request.answered):
            raise UncertainError(
                f"the job has run, but its outcome may not be recorded: {failure}"
            ) from failure
        raise

    claim.release()  # a loss from now on does not matter
    return _parse(response.json(), skipped=False)
