"""The fence in the caller's own transaction. Nothing here commits."""

import contextlib
import functools
import os
from collections.abc import Coroutine, Generator, Iterator, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from . import _drivers, _limits, _scopes, _sql, _transactions
from ._engine import current_caller, engine, logger
from ._errors import FenceError, FencelockError, LostError, StaleError, UncertainError
from ._sequencer import Sequencer
from ._transactions import Transaction

if TYPE_CHECKING:
    from ._locks import BaseLock


class _Fences:
    """The fences of several locks, on one connection."""

    def __init__(
        self, locks: Sequence["BaseLock | Sequencer"], schema: str | None
    ) -> None:
        self._prefix = _sql.function_prefix(schema)
        if not locks:
            raise TypeError("pass at least one lock")
        sequencers = set()
        self.locks: list["BaseLock"] = []
        self.scopes: list[_scopes.Scope] = []
        for lock in locks:
            if isinstance(lock, Sequencer):
                sequencers.add(lock)
                self.scopes.append(_scopes.of(lock))
            elif hasattr(lock, "_held_sequencer"):
                try:
                    sequencers.add(lock._held_sequencer())
                except LostError as lost:
                    # Unlike LostError, this tells the caller that nothing was written.
                    raise StaleError(str(lost)) from lost.__cause__
                self.locks.append(lock)
                self.scopes.append(lock._scope)
            else:
                raise TypeError(
                    "pass the lock that a with statement has taken, or"
                    f" Sequencer.parse(header, name=...), not {type(lock).__name__}"
                )
        # Code points sort as their UTF-8 does, which is the order of all other clients.
        self.sequencers = sorted(sequencers)
        self._caller = current_caller()
        self._pid = os.getpid()
        self._entered: set[object] = set()  # the transaction's, once there is one
        for scope in self.scopes:
            scope.join()  # now, because another task may await the fence

    def refuse_deadlock(self, connection: object) -> None:
        """Refuse a connection that would wait for another of the same caller."""
        address = _transactions.address(connection)
        for scope in self.scopes:
            for other in scope.transactions.copy():
                if (
                    address
                    and (other.caller, other.address) == (self._caller, address)
                    and other.connection is not connection
                    and other.is_open()
                ):
                    raise FenceError(
                        f"the fence of {scope.name!r} would wait forever for your own"
                        " transaction on another connection: use that connection, or"
                        " end its transaction first"
                    )

    def register(self, transaction: Transaction, call: _sql.Call) -> None:
        """Hand the fenced transaction to the blocks, which it must not outlive."""
        if not transaction.passed:
            transaction.caller = self._caller
            transaction.register()
        transaction.passed.update(self.sequencers)
        transaction.observe_pass(call.receipts)
        self._entered = transaction.entered
        for scope in self.scopes:
            scope.add(transaction)
        for scope in {*self.scopes, *_scopes.current()}:
            scope.record(transaction)
        # Another thread or task may have ended a block during the pass.
        if ended := [scope.name for scope in self.scopes if scope.ended]:
            transaction.abort()
            raise StaleError(f"the lock {ended[0]!r} was released: its block has ended")
        if transaction.source is None:  # its commit cannot be seen
            _limits.note_pass(call.receipts)

    def call(self, step: _sql.Step, sequencers: list[Sequencer]) -> _sql.Call:
        return _sql.Call(step, sequencers, self._prefix)

    def outermost(self) -> list[Sequencer]:
        """Return the fences to enter: blocks of one lock do not nest in the database."""
        return [each for each in self.sequencers if each not in self._entered]

    def enter(self, sequencers: list[Sequencer]) -> None:
        self._entered.update(sequencers)

    def leave(self, sequencers: list[Sequencer], failed: bool) -> bool:
        """Note the end of a block, and report whether to tell the database."""
        self._entered.difference_update(sequencers)
        if self._pid != os.getpid() and not failed:
            raise FenceError(
                f"the transaction belongs to process {self._pid}: fork outside it"
            )
        return bool(sequencers) and self._pid == os.getpid()

    async def explain(self, stale: StaleError) -> None:
        """Raise FenceError if the fence is at a token that was never issued."""
        if len(self.locks) < len(self.sequencers):  # their cluster is unknown
            return
        try:
            revision = max([await lock._claim.revision() for lock in self.locks])
        except FencelockError:  # most likely, a lock is lost
            return
        if _sql.fence_level(stale) - 1 > revision:  # a floor can be the next token
            raise FenceError(
                f"the fence is ahead of the cluster, whose tokens are at {revision}, so"
                " taking the lock again cannot help. A new cluster can start below old"
                " tokens if it is a plain etcd, or if clocks are wrong (see"
                " --token-floor). If that number was never issued, repair the fence"
                " (see fencelock sql --help)."
                f" The database says: {stale}"
            ) from stale.__cause__


@contextlib.contextmanager
def _translated(step: _sql.Step) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if refusal := _sql.translate(error, step):
            raise refusal from error
        raise


@contextlib.contextmanager
def _leaving(error: BaseException | None) -> Iterator[None]:
    """Report how the call that ends a block has failed. error is the block's.

    The call also follows an error, to close protected tables in case of a commit.
    """
    try:
        with _translated("leave"):
            yield
    except Exception as failure:
        if error is None:
            raise
        # In MySQL, the refusal of another fence ends the transaction, too.
        ours = isinstance(error, FencelockError) or not isinstance(error, Exception)
        if isinstance(failure, UncertainError) and not ours:
            raise failure from error


class Fence:
    """A fence that has been passed. ``with`` makes sure that it lasts for a block."""

    def __init__(self, driver: _drivers.Driver, fences: _Fences) -> None:
        self._driver = driver
        self._fences = fences
        self._ours: list[Sequencer] = []

    def __enter__(self) -> None:
        self._ours = self._fences.outermost()
        with _translated("enter"):
            self._driver.run(self._fences.call("enter", self._ours))
        self._fences.enter(self._ours)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._fences.leave(self._ours, failed=kind is not None):
            with _leaving(error):
                self._driver.run(self._fences.call("leave", self._ours))


def fence(
    connection: object, *locks: "BaseLock | Sequencer", schema: str | None = None
) -> Fence:
    """Pass the fences of these locks, first in the connection's current transaction.

    Until that transaction ends, no other holder passes them. An older holder that has
    stalled inside its own transaction is evicted. The transaction has to end inside
    the locks' blocks. A Sequencer needs a block, too: ``with sequencer:``.

    connection is one of Django, SQLAlchemy (or a session), psycopg, psycopg2, PyMySQL,
    mysqlclient or sqlite3. Except with psycopg2 and sqlite3, the caller's writes
    outside a fenced transaction are refused until the block ends: see ``unfenced``.

    schema is where the fence is installed in PostgreSQL; the default is the variable
    FENCELOCK_SQL_SCHEMA, or else "fencelock".

    It raises StaleError if the token is stale, ConflictError if the transaction has to
    start over, FenceLostError if the database has lost a commit of this holder, and
    FenceError if the fence would protect nothing, as in autocommit mode. Roll back
    after any error.

    The result can be ignored, or used in a ``with`` statement, which raises
    UncertainError at its end if the fenced transaction has ended early.
    """
    driver = _drivers.synchronous(connection)
    fences = _Fences(locks, schema)
    try:
        with _translated("advance"):
            underlying = driver.underlying()
            fences.refuse_deadlock(underlying)
            call = fences.call("advance", fences.sequencers)
            driver.run(call)
            known = _transactions.current(underlying)
            fences.register(known if known and known.is_exact else driver.mark(), call)
            driver.refresh()
    except StaleError as stale:
        engine().call(functools.partial(fences.explain, stale))
        raise
    return Fence(driver, fences)


class AsyncFence(Coroutine[Any, Any, None]):
    """A fence that is passed by ``await`` or by ``async with``.

    Without either, the program would write without a fence. SQLAlchemy refuses to
    commit until then. The other drivers have no hook for that, so their connection is
    closed when the fence is dropped. The lock's block then ends with FenceError.
    """

    def __init__(self, driver: _drivers.AsyncDriver, fences: _Fences) -> None:
        self._driver = driver
        self._fences = fences
        self._ours: list[Sequencer] = []
        self._coroutine: Coroutine[Any, Any, None] | None = None
        self._allow_commit = driver.forbid_commit()
        for scope in fences.scopes:
            scope.unawaited.add(fences)

    def __del__(self) -> None:
        if self._coroutine is None:
            logger.error("a fence was not awaited, so its connection cannot commit")
            self._driver.disable()

    def _started(self) -> Coroutine[Any, Any, None]:
        if self._coroutine is None:
            self._allow_commit()
            for scope in self._fences.scopes:
                scope.unawaited.discard(self._fences)
            self._coroutine = _advance_async(self._driver, self._fences)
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
            await self._driver.run(self._fences.call("enter", self._ours))
        self._fences.enter(self._ours)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        tell = self._fences.leave(self._ours, failed=kind is not None)
        if tell and isinstance(error, Exception | None):  # a cancellation does not wait
            with _leaving(error):
                await self._driver.run(self._fences.call("leave", self._ours))


async def _advance_async(driver: _drivers.AsyncDriver, fences: _Fences) -> None:
    try:
        with _translated("advance"):
            underlying = await driver.underlying()
            fences.refuse_deadlock(underlying)
            call = fences.call("advance", fences.sequencers)
            await driver.run(call)
            known = _transactions.current(underlying)
            fences.register(known or await driver.mark(), call)
            await driver.refresh()
    except StaleError as stale:
        await engine().call_async(functools.partial(fences.explain, stale))
        raise


def fence_async(
    connection: object, *locks: "BaseLock | Sequencer", schema: str | None = None
) -> AsyncFence:
    """Like fence, for asyncpg, and the asynchronous classes of psycopg and SQLAlchemy.

    Await the result, or use it in ``async with``.
    """
    driver = _drivers.asynchronous(connection)
    return AsyncFence(driver, _Fences(locks, schema))
