"""The fence in the caller's own transaction. Nothing here commits."""

import contextlib
import os
from collections.abc import Coroutine, Generator, Iterator, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from . import _drivers, _sql
from ._engine import engine, logger
from ._errors import FenceError, FencelockError, LostError, StaleError
from ._sequencer import Sequencer

if TYPE_CHECKING:
    from ._locks import BaseLock

# Connections, by their id, that are inside a block. Blocks of one lock do not nest in
# the database, so an inner one skips its calls.
_entered: set[tuple[int, Sequencer]] = set()


class _Fences:
    """The fences of several locks, on one connection."""

    def __init__(
        self, connection: object, locks: Sequence["BaseLock | Sequencer"]
    ) -> None:
        if not locks:
            raise TypeError("pass at least one lock")
        sequencers = set()
        self.locks: list["BaseLock"] = []
        for lock in locks:
            if isinstance(lock, Sequencer):
                sequencers.add(lock)
            elif hasattr(lock, "_held_sequencer"):
                try:
                    sequencers.add(lock._held_sequencer())
                except (
                    LostError
                ) as lost:  # callers retry the one error that wrote nothing
                    raise StaleError(str(lost)) from lost.__cause__
                self.locks.append(lock)
            else:
                raise TypeError(
                    "pass the lock that a with statement has taken, or"
                    f" Sequencer.parse(header, name=...), not {type(lock).__name__}"
                )
        # Code points sort as their UTF-8 does, which is the order of all other clients.
        self.sequencers = sorted(sequencers)
        self._connection = connection
        self._pid = os.getpid()

    def outermost(self) -> list[Sequencer]:
        return [s for s in self.sequencers if (id(self._connection), s) not in _entered]

    def mark(self, sequencers: list[Sequencer]) -> None:
        _entered.update((id(self._connection), s) for s in sequencers)

    def unmark(self, sequencers: list[Sequencer], failed: bool) -> bool:
        """Note the end of a block, and report whether to tell the database."""
        _entered.difference_update((id(self._connection), s) for s in sequencers)
        if self._pid != os.getpid() and not failed:
            raise FenceError(
                f"the transaction belongs to process {self._pid}: fork outside it"
            )
        return bool(sequencers) and self._pid == os.getpid()

    def can_verify(self) -> bool:
        return len(self.locks) >= len(self.sequencers)

    async def still_held(self) -> bool:
        try:
            for lock in self.locks:
                await lock._claim.verify()
        except FencelockError:
            return False
        return True


@contextlib.contextmanager
def _translated(step: _sql.Step) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if refusal := _sql.translate(error, step):
            raise refusal from error
        raise


def _too_high(stale: StaleError) -> FenceError:
    return FenceError(
        "the lock is held, but its fence is higher, so taking it again cannot help."
        " Either the cluster is newer than the database (create it with --token-floor"
        " now), or the fence was raised by mistake (see fencelock sql --help)."
        f" The database says: {stale}"
    )


class Fence:
    """A fence that has been passed. ``with`` makes sure that it lasts for a block."""

    def __init__(self, driver: _drivers.Driver, fences: _Fences) -> None:
        self._driver = driver
        self._fences = fences
        self._ours: list[Sequencer] = []

    def __enter__(self) -> None:
        self._ours = self._fences.outermost()
        with _translated("enter"):
            self._driver.run("enter", self._ours)
        self._fences.mark(self._ours)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._fences.unmark(self._ours, failed=kind is not None):
            # After an error, this closes protected tables in case the caller commits.
            with contextlib.suppress(*([Exception] if kind else [])), _translated(
                "leave"
            ):
                self._driver.run("leave", self._ours)


def fence(connection: object, *locks: "BaseLock | Sequencer") -> Fence:
    """Pass the fences of these locks, first in the connection's current transaction.

    Until that transaction ends, no other holder passes them. An older holder that has
    stalled inside its own transaction is evicted. connection is one of Django,
    SQLAlchemy (or a session), psycopg, psycopg2, PyMySQL, mysqlclient or sqlite3.

    It raises StaleError if the holder has lost a lock, and FenceError in
    autocommit mode or for any other object. Roll back after any error.

    The result can be ignored, or used in a ``with`` statement, which raises FenceError
    at its end if the fenced transaction has ended early.
    """
    driver = _drivers.synchronous(connection)
    fences = _Fences(driver.connection, locks)
    try:
        with _translated("advance"):
            driver.run("advance", fences.sequencers)
    except StaleError as stale:
        if fences.can_verify() and engine().call(fences.still_held):
            raise _too_high(stale) from stale.__cause__
        raise
    return Fence(driver, fences)


class AsyncFence(Coroutine[Any, Any, None]):
    """A fence that is passed by ``await`` or by ``async with``.

    If it is dropped without either, the program would write without a fence. So it then
    disables the connection, and the lock's block ends with FenceError.
    """

    def __init__(self, driver: _drivers.AsyncDriver, fences: _Fences) -> None:
        self._driver = driver
        self._fences = fences
        self._ours: list[Sequencer] = []
        self._coroutine: Coroutine[Any, Any, None] | None = None
        self._ticket = object()
        for lock in fences.locks:
            lock._unawaited.add(self._ticket)

    def __del__(self) -> None:
        if self._coroutine is None:
            logger.error("a fence was not awaited, so its connection is disabled")
            self._driver.disable()

    def _started(self) -> Coroutine[Any, Any, None]:
        if self._coroutine is None:
            self._coroutine = _advance_async(self._driver, self._fences)
            for lock in self._fences.locks:
                lock._unawaited.discard(self._ticket)
        return self._coroutine

    def __await__(self) -> Generator[Any, None, None]:
        return self._started().__await__()

    def send(self, value: Any) -> Any:
        return self._started().send(value)

    def throw(self, *error: Any) -> Any:
        return self._started().throw(*error)

    def close(self) -> None:
        self._started().close()

    async def __aenter__(self) -> None:
        await self
        self._ours = self._fences.outermost()
        with _translated("enter"):
            await self._driver.run("enter", self._ours)
        self._fences.mark(self._ours)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        tell = self._fences.unmark(self._ours, failed=kind is not None)
        if tell and isinstance(error, Exception | None):  # a cancellation does not wait
            with contextlib.suppress(*([Exception] if kind else [])), _translated(
                "leave"
            ):
                await self._driver.run("leave", self._ours)


async def _advance_async(driver: _drivers.AsyncDriver, fences: _Fences) -> None:
    try:
        with _translated("advance"):
            await driver.run("advance", fences.sequencers)
    except StaleError as stale:
        if fences.can_verify() and await engine().call_async(fences.still_held):
            raise _too_high(stale) from stale.__cause__
        raise


def fence_async(connection: object, *locks: "BaseLock | Sequencer") -> AsyncFence:
    """Like fence, for asyncpg, and the asynchronous classes of psycopg and SQLAlchemy.

    Await the result, or use it in ``async with``.
    """
    driver = _drivers.asynchronous(connection)
    return AsyncFence(driver, _Fences(driver.connection, locks))
