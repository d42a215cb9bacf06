"""What one run of an update's function has read, and what it wants to change.

A Tx is a view of the buffer. The buffer knows nothing of locks, snapshots or commits: it
gets the function that reads, and the update commits its changes (_update).
"""

import asyncio
import base64
import dataclasses
import functools
from collections.abc import Awaitable, Callable
from typing import Any

from ._engine import Engine, Work
from ._errors import FenceError
from ._nesting import Call
from ._records import (
    MAX_CHANGES,
    MAX_KEY,
    MAX_VALUES,
    Record,
    encode,
    parse_key,
    to_bytes,
)


class Buffer:
    """The reads and changes of one call of the function.

    read sends its keyword arguments to /v1/update/read, and returns the answer. It is
    called on the engine's thread, and never twice at once.
    """

    def __init__(
        self,
        engine: Engine,
        purpose: str,
        call: Call,
        read: Callable[..., Awaitable[dict[str, Any]]],
    ) -> None:
        self._engine = engine
        self._purpose = purpose
        self._call = call
        self._read = read

        self._mutex = asyncio.Lock()  # each read needs the snapshot of the first
        self._fetched: dict[tuple[str, str], bytes | None] = {}  # by lock and key
        self._unfinished: set[object] = set()  # the reads that the function has begun

        self.changes: dict[tuple[str, str], bytes | None] = {}  # None deletes
        self._size = 0  # of the values in changes

        self._failure: Exception | None = None  # why nothing may be committed

    def require_complete(self) -> None:
        """Raise an error if a method of a Tx has failed, or a read is unfinished."""
        if self._failure:
            raise self._failure
        if self._unfinished:
            raise FenceError(
                f"the {self._purpose} has written nothing, because its function has"
                " returned before one of its reads: await each get and list, and each"
                " task that calls them"
            )

    # What a Tx calls, in the function's thread or task.

    def _check(self) -> None:
        if self._call.returned:
            error = FenceError(
                f"the function of the {self._purpose} has ended: await all work"
                " with its tx inside the function"
            )
            self._fail(error)
            raise error
        if self._failure:
            raise self._failure

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error

    def parse_name(self, name: str) -> str:
        names = self._call.names
        if name in names:
            return names[names.index(name)]

        error = ValueError(
            f"{name!r} is not among the locks of the {self._purpose}: add it to"
            " the names"
        )
        self._fail(error)
        raise error

    def change(self, name: str, key: str, value: bytes | str, delete: bool) -> None:
        self._check()
        try:
            record = name, parse_key(key)
            encoded = encode(value)
            self._size += len(encoded) - len(self.changes.get(record) or b"")
            self.changes[record] = None if delete else encoded

            if len(self.changes) > MAX_CHANGES:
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
        if record in self.changes:
            value = self.changes[record]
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
            for (lock, key), value in self.changes.copy().items()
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
                self._engine.call(read.work)
        except Exception as error:
            self._fail(error)
            raise
        return self._end(read)

    async def wait_async[V](self, read: _Read[V]) -> V:
        self._check()
        try:
            if read.work:
                await self._engine.call_async(read.work)
        except Exception as error:
            self._fail(error)
            raise
        return self._end(read)

    def _end[V](self, read: _Read[V]) -> V:
        self._check()
        self._unfinished.discard(read)
        return read.result()

    # The reads, on the engine's thread.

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


@dataclasses.dataclass(eq=False)
class _Read[T]:
    """A get or a list that the function has begun."""

    work: Work[None] | None  # what the engine must fetch first, if anything
    result: Callable[[], T]


def _require_text(prefix: object) -> str:
    if not isinstance(prefix, str):
        raise TypeError(f"a prefix must be a string, not {type(prefix).__name__}")
    return prefix
