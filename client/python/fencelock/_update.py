"""Updates: a function reads and changes records, and one commit applies the changes.

The members decide what may be read and committed. An attempt only passes on the snapshot
that its first read has returned, and buffers the changes:

1. With a request ID, it reads the stored result. If there is one, it is done.
2. It calls the function, in the caller's thread or task. Each unknown key is one read.
3. If there are changes or an ID, it commits them (_commit).

The first attempt names the locks, and takes none. After a conflict, the update takes them
as lock_all does, and makes the same attempt with their sequencers. Only run and run_async
differ between threads and asyncio.
"""

import asyncio
import base64
import dataclasses
import functools
import inspect
import json
import math
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from typing import Any, cast

from . import _claim, _clock, _nesting, _tx
from ._claim import NOT_HELD, Claim
from ._cluster import MAX_RETRY_DELAY, RETRY_DELAY
from ._commit import Commit
from ._engine import Work, engine
from ._errors import ConflictError, FenceError, IDReusedError, UnavailableError
from ._http import Request, Response
from ._locks import BaseLock
from ._multi import MultiAcquisition
from ._records import (
    MAX_CHANGES,
    MAX_KEY,
    MAX_LOCKS,
    MAX_VALUES,
    change_document,
    encode,
    parse_key,
)
from ._session import Sessions
from ._settings import Options
from ._tx import AsyncTxs, Outcome, Record, Txs, to_bytes

# How many seconds an update keeps starting over while it holds its locks.
CONFLICT_TIMEOUT = 10


class Update:
    """One call of update, update_all or update_once. options has an entry for each lock."""

    def __init__(
        self,
        sessions: Callable[[], Sessions],
        options: Sequence[Options],
        request: _tx.Request | None,
    ) -> None:
        self.names = [each.name.encode().decode() for each in options]  # as parse_key
        if not 1 <= len(options) <= MAX_LOCKS:
            raise ValueError(
                f"pass the names of 1 to {MAX_LOCKS} locks, not {len(options)}"
            )
        if len(set(self.names)) < len(options):
            twice = max(self.names, key=self.names.count)
            raise ValueError(f"{twice!r} is named twice: pass each name only once")

        self.once = None if request is None else self._once_document(request)
        self.sessions = sessions()
        _nesting.refuse_update()

        self.engine = engine()
        self.purpose = f"update of {', '.join(map(repr, self.names))}"
        self.ttl = options[0].ttl
        self._options = options
        timeout = options[0].timeout
        self._deadline = None if timeout is None else _clock.now() + timeout

    def _once_document(self, request: _tx.Request) -> dict[str, object]:
        if request.lock not in self.names:
            raise ValueError(
                f"the request's lock {request.lock!r} is not among those of the update:"
                " add it to the names"
            )
        return {
            "lock": request.lock,
            "id": request.id,
            "input": base64.b64encode(encode(request.input)).decode(),
            "remember": math.ceil(request.remember),
        }

    def run[T](self, fn: Callable[[Txs], T]) -> Attempt[T]:
        """Return the attempt that has succeeded."""
        attempt: Attempt[T] = Attempt(self)
        if attempt.run(fn):
            return attempt

        with self._locks() as locks:
            try:
                for attempt in self._attempts(locks):
                    if attempt.run(fn):
                        break
                return attempt
            finally:
                self._release(locks)

    async def run_async[T](self, fn: Callable[[AsyncTxs], Awaitable[T]]) -> Attempt[T]:
        attempt: Attempt[T] = Attempt(self)
        if await attempt.run_async(fn):
            return attempt

        async with self._locks() as locks:
            try:
                for attempt in self._attempts(locks):
                    if await attempt.run_async(fn):
                        break
                return attempt
            finally:
                self._release(locks)

    def _time_left(self) -> float | None:
        return None if self._deadline is None else max(self._deadline - _clock.now(), 0)

    def _locks(self) -> MultiAcquisition:
        timeout = self._time_left()
        options = [
            dataclasses.replace(each, name=name, timeout=timeout)
            for each, name in zip(self._options, self.names, strict=True)
        ]
        return MultiAcquisition(lambda: self.sessions, options)

    def _attempts(self, locks: Sequence[BaseLock]) -> Iterator[Attempt[Any]]:
        """Yield the attempts under the locks. Only writers with our tokens conflict."""
        claims = [lock._claim for lock in locks]
        deadline = _clock.now() + CONFLICT_TIMEOUT
        yield Attempt(self, claims)

        delay = 0.0  # most conflicts do not recur
        while True:
            yield Attempt(self, claims, delay)
            if _clock.now() >= deadline:
                raise ConflictError(
                    f"the {self.purpose} has written nothing, because others with the"
                    " same token kept writing first: try again later"
                )
            delay = min(2 * delay or RETRY_DELAY, MAX_RETRY_DELAY)

    def _release(self, locks: Sequence[BaseLock]) -> None:
        """Start all releases, so that the with statement only waits for them.

        It then reports no loss either, which must not replace the update's outcome.
        """

        def release() -> None:
            for lock in locks:
                lock._claim.release()

        if self.engine.is_running():
            self.engine.soon(release)

    async def send_unless_wanted(self, request: Request) -> Response | None:
        """Send the first read without the locks, unless this client waits for one."""
        queues = [self.sessions.local_queue(each) for each in self._options]
        async with queues[0].first_reads:
            if any(queue.waiting for queue in queues):
                return None
            return await self.sessions.send(request)

    async def wait_out_outage[T](self, work: Work[T]) -> T:
        """Run work that changes no record, for as long as lock would await an answer."""
        cluster = self.sessions.cluster
        left = self._time_left()
        limit: float | None = max(left or 0, _claim.ANSWER_TIMEOUT)
        while True:
            try:
                async with asyncio.timeout(limit):
                    return await work()
            except TimeoutError:
                # Endpoints that have never answered are probably misconfigured.
                if left is None and cluster.reached:
                    limit = None
                    continue
                raise UnavailableError(
                    f"no member has answered the {self.purpose}, which has written"
                    f" nothing ({cluster.failure or 'no answer'}): check the endpoints"
                    " and fencelock status"
                ) from cluster.failure


class Attempt[T]:
    """One run of an update's function, with its reads and its commit.

    claims is empty if it runs without the locks. delay is the backoff before its first
    read. The methods that begin with _read or _commit run on the engine's thread.
    """

    def __init__(
        self, update: Update, claims: Sequence[Claim] = (), delay: float = 0
    ) -> None:
        self._update = update
        self._claims = claims
        self._delay = delay
        self._call = _nesting.Call(update.sessions, update.names)

        self._mutex = asyncio.Lock()  # each read needs the snapshot of the first
        self._snapshot: str | None = None
        self._fetched: dict[tuple[str, str], bytes | None] = {}  # by lock and key
        self._unfinished: set[object] = set()  # the reads that the function has begun

        self._changes: dict[tuple[str, str], bytes | None] = {}  # None deletes
        self._size = 0  # of the values in _changes

        self._conflict = False
        self._failure: Exception | None = None  # why nothing may be committed

        self.result: T
        self.outcome: Outcome | None = None  # only with a request ID

    def run(self, fn: Callable[[Txs], T]) -> bool:
        """Return True after a success, and False if the update must start over."""
        call = self._update.engine.call
        try:
            if self._update.once:
                call(self._read_outcome)
            if self.outcome:
                return True

            try:
                with _nesting.current_call.set(self._call):
                    self.result = fn(Txs(self))
            finally:
                self._call.returned = True

            if self._finish():
                call(self._commit)
            return True
        except Exception:
            if not self._conflict:
                raise
            return False

    async def run_async(self, fn: Callable[[AsyncTxs], Awaitable[T]]) -> bool:
        call = self._update.engine.call_async
        try:
            if self._update.once:
                await call(self._read_outcome)
            if self.outcome:
                return True

            # A coroutine may be closed in another context, where reset would fail.
            _nesting.current_call.set(self._call)
            try:
                self.result = await _require_awaitable(fn(AsyncTxs(self)))
            finally:
                self._call.returned = True

            await asyncio.sleep(0)  # a task that was never awaited now uses its tx
            if self._finish():
                await call(self._commit)
            return True
        except Exception:
            if not self._conflict:
                raise
            return False

    def _finish(self) -> bool:
        """Check what the function has done, and report whether to commit."""
        _require_finished(self.result)
        if self._failure:
            raise self._failure
        if self._unfinished:
            raise FenceError(
                f"the {self._update.purpose} has written nothing, because its function"
                " has returned before one of its reads: await each get and list, and"
                " each task that calls them"
            )

        if self._update.once:
            result = b"" if self.result is None else self.result
            stored = to_bytes("the function's result", result, _tx.MAX_RESULT)
            self.outcome = Outcome(stored, repeat=False)
        return bool(self._changes or self.outcome)

    # What a Tx calls, in the function's thread or task.

    def _check(self) -> None:
        if self._call.returned:
            error = FenceError(
                f"the function of the {self._update.purpose} has ended: await all work"
                " with its tx inside the function"
            )
            self._fail(error)
            raise error
        if self._failure:
            raise self._failure

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error

    def parse_name(self, name: str) -> str:
        names = self._update.names
        if name in names:
            return names[names.index(name)]

        error = ValueError(
            f"{name!r} is not among the locks of the {self._update.purpose}: add it to"
            " the names"
        )
        self._fail(error)
        raise error

    def change(self, name: str, key: str, value: bytes | str, delete: bool) -> None:
        self._check()
        try:
            record = name, parse_key(key)
            encoded = encode(value)
            self._size += len(encoded) - len(self._changes.get(record) or b"")
            self._changes[record] = None if delete else encoded

            if len(self._changes) > MAX_CHANGES:
                raise ValueError(f"an update may change at most {MAX_CHANGES} records")
            if self._size > MAX_VALUES:
                raise ValueError(
                    "the values of one update must not add up to more than 1 MiB"
                )
        except Exception as error:
            self._fail(error)
            raise

    def get(self, name: str, key: str) -> _Read[bytes | None]:
        self._check()
        try:
            record = name, parse_key(key)
        except Exception as error:
            self._fail(error)
            raise

        # A later change must not show in this read, however late it is awaited.
        if record in self._changes:
            value = self._changes[record]
            return self._begin(_Read(None, lambda: value))

        known = record in self._fetched
        work = None if known else functools.partial(self._read_record, *record)
        return self._begin(_Read(work, lambda: self._fetched[record]))

    def scan(self, name: str, prefix: str) -> _Read[list[Record]]:
        self._check()
        try:
            prefix = to_bytes("a prefix", _require_text(prefix), MAX_KEY).decode()
        except Exception as error:
            self._fail(error)
            raise

        found: dict[str, bytes | None] = {}
        changed = {
            key: value
            for (lock, key), value in self._changes.copy().items()
            if lock == name and key.startswith(prefix)
        }

        def merge() -> list[Record]:
            records = sorted((found | changed).items())
            return [Record(name, k, value) for k, value in records if value is not None]

        work = functools.partial(self._read_pages, name, prefix, found)
        return self._begin(_Read(work, merge))

    def _begin[V](self, read: _Read[V]) -> _Read[V]:
        self._unfinished.add(read)
        return read

    def wait[V](self, read: _Read[V]) -> V:
        try:
            if read.work:
                self._update.engine.call(read.work)
        except Exception as error:
            self._fail(error)
            raise
        return self._end(read)

    async def wait_async[V](self, read: _Read[V]) -> V:
        self._check()
        try:
            if read.work:
                await self._update.engine.call_async(read.work)
        except Exception as error:
            self._fail(error)
            raise
        return self._end(read)

    def _end[V](self, read: _Read[V]) -> V:
        self._check()
        self._unfinished.discard(read)
        return read.result()

    # The requests, on the engine's thread.

    async def _read_outcome(self) -> None:
        """Look the request's ID up, and set outcome if it is a repeat."""
        answer = await self._read(once=self._update.once)
        if answer.get("result") is not None:
            self.outcome = Outcome(base64.b64decode(answer["result"]), repeat=True)

    async def _read_record(self, name: str, key: str) -> None:
        async with self._mutex:
            if (name, key) in self._fetched:
                return

            # The answer also has the same key behind the other locks.
            answer = await self._read(get={"lock": name, "key": key})
            for lock, value in answer["values"].items():
                decoded = None if value is None else base64.b64decode(value)
                self._fetched[lock, key] = decoded

    async def _read_pages(
        self, name: str, prefix: str, found: dict[str, bytes | None]
    ) -> None:
        page = {"lock": name, "prefix": prefix}
        async with self._mutex:
            while True:
                answer = await self._read(list=page)
                for record in answer.get("records") or ():
                    value = base64.b64decode(record.get("value") or "")
                    found[record["key"]] = value
                    self._fetched[name, record["key"]] = value
                if not answer.get("next"):
                    return
                page["after"] = answer["next"]

    async def _read(self, **wanted: object) -> dict[str, Any]:
        sessions = self._update.sessions
        request = self._request("read", {"locks": self._locks(), **wanted})

        async def send() -> Response | None:
            if self._snapshot is None:
                if self._delay:
                    await _clock.sleep(self._delay)
                await sessions.pending.wait(self._update.names.__contains__)
                if not self._claims:
                    return await self._update.send_unless_wanted(request)
            return await sessions.send(request)

        response = await self._bounded(send)
        if response is None:
            raise self._start_over()

        answer = response.json()
        if response.status != 200 or "snapshot" not in answer:
            raise self._refusal(response)

        self._snapshot = self._snapshot or answer["snapshot"]
        return answer

    async def _commit(self) -> None:
        update = self._update
        if self._snapshot is None:
            await self._read()

        locks = self._locks()
        for (name, key), value in self._changes.copy().items():
            lock = locks[update.names.index(name)]
            lock.setdefault("changes", []).append(change_document(key, value))

        document: dict[str, object] = {"locks": locks}
        if update.once and self.outcome:
            result = base64.b64encode(self.outcome.result).decode()
            document["once"] = {**update.once, "result": result}

        request = self._request("commit", document)
        find_session = functools.partial(
            update.sessions.for_commit, update.names[0], update.ttl
        )
        response = None
        while response is None:
            session = await self._bounded(find_session)
            commit = Commit(update.sessions, session, update.names, request)
            response = await commit.send()
        if response.status != 204:
            raise self._refusal(response)

    def _locks(self) -> list[dict[str, Any]]:
        if self._claims:
            return [{"sequencer": claim.sequencer} for claim in self._claims]
        return [{"lock": name} for name in self._update.names]

    def _request(self, step: str, document: dict[str, object]) -> Request:
        if self._snapshot is not None:
            document["snapshot"] = self._snapshot

        request = Request(self._update.purpose, "POST", f"update/{step}")
        request.headers = {"Content-Type": "application/json"}
        request.body = json.dumps(document).encode()
        request.reads = step == "read"
        return request

    def _bounded[V](self, work: Work[V]) -> Coroutine[Any, Any, V]:
        """Run work while the locks are held, or without them until the timeout."""
        if not self._claims:
            return self._update.wait_out_outage(work)

        for claim in self._claims:
            claim.check()
            work = functools.partial(claim.lifetime.run, work)
        return work()

    def _start_over(self) -> ConflictError:
        self._conflict = True
        return ConflictError(
            f"the {self._update.purpose} starts over: let this error leave its function"
        )

    def _refusal(self, response: Response) -> Exception:
        """Return the error for an answer after which nothing was written."""
        problem = response.problem
        if problem == "moved":
            return self._start_over()
        if problem == "id-reused":
            return IDReusedError(response.detail)

        if problem in NOT_HELD:
            guard = response.json().get("guard")
            for claim in self._claims:
                if len(self._claims) == 1 or claim.options.name == guard:
                    claim.note_refusal(response)
                    claim.check()
        return response.error()


@dataclasses.dataclass(eq=False)
class _Read[T]:
    """A get or a list that the function has begun."""

    work: Work[None] | None  # what the engine must fetch first, if anything
    result: Callable[[], T]


def _require_text(prefix: object) -> str:
    if not isinstance(prefix, str):
        raise TypeError(f"a prefix must be a string, not {type(prefix).__name__}")
    return prefix


def _require_awaitable[T](result: Awaitable[T]) -> Awaitable[T]:
    if not inspect.isawaitable(result):
        raise TypeError(
            "the update has written nothing, because its function is not a coroutine"
            " function: define it with 'async def'"
        )
    return result


def _require_finished(result: object) -> None:
    """Refuse the result of a function whose work would only begin after the commit."""
    if inspect.isawaitable(result):
        if isinstance(result, Coroutine):
            result.close()
        raise TypeError(
            "the update has written nothing, because its function has returned an"
            " awaitable: pass an 'async def' to the call that ends in _async, and await"
            " what it calls"
        )
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(
            "the update has written nothing, because its function has returned a"
            " generator, which would run after the commit: return a list"
        )


def outcome_of(attempt: Attempt[Any]) -> Outcome:
    """Return the outcome of an attempt with a request ID that has succeeded."""
    return cast(Outcome, attempt.outcome)
