"""``with``, ``async with`` and the decorator, over one claim."""

import asyncio
import contextvars
import dataclasses
import functools
import inspect
import string
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, TypeVar, cast

from ._claim import Claim
from ._errors import FenceError, FencelockError
from ._locks import AsyncLock, BaseLock, Lock
from ._session import Sessions
from ._settings import Options

F = TypeVar("F", bound=Callable[..., Any])


@dataclasses.dataclass(eq=False)
class _Entry:
    """A claim, and who has made it."""

    claim: Claim
    sessions: Sessions
    thread: int
    task: asyncio.Task[Any] | None
    left: bool = False  # the engine may not know yet

    @property
    def is_live(self) -> bool:
        return not self.left and self.claim.life.error is None

    def competes_with(self, other: "_Entry") -> bool:
        mine, theirs = self.claim.options, other.claim.options
        return (
            self.sessions is other.sessions
            and mine.name == theirs.name
            and bool(mine.limit) == bool(theirs.limit)
            and other.is_live
        )


# The blocks that the caller is in, or was started in.
_enclosing: contextvars.ContextVar[tuple[_Entry, ...]] = contextvars.ContextVar(
    "fencelock.enclosing", default=()
)
_in_tasks: set[
    _Entry
] = set()  # the blocks of all tasks; only atomic operations touch it
_current: contextvars.ContextVar[BaseLock] = contextvars.ContextVar("fencelock.current")


def _deadlock_after(entry: _Entry, blocking: bool) -> float | None:
    """Return how long a caller may wait, if it might be waiting for itself."""
    options = entry.claim.options
    if options.timeout == 0:
        return None
    enclosing = {other for other in _enclosing.get() if entry.competes_with(other)}
    own = {
        other
        for other in enclosing
        if other.thread == entry.thread and other.task in (None, entry.task)
    }
    if blocking and entry.task:  # the wait would stop all tasks of this thread
        neighbors = (
            other for other in _in_tasks.copy() if other.thread == entry.thread
        )
        own.update(filter(entry.competes_with, neighbors))
    capacity = options.limit or 1
    if len(own) >= capacity:
        return 0
    if len(enclosing) >= capacity and options.timeout is None:
        return options.ttl  # the block that has started this task may be waiting for it
    return None


def _current_task() -> asyncio.Task[Any] | None:
    return asyncio.current_task() if asyncio._get_running_loop() else None


class Acquisition:
    """A lock to be taken: by one ``with`` or ``async with``, or as a decorator.

    Entering raises LockedError at the timeout, UnavailableError if no member answers,
    and ReentrantError if the caller holds the lock itself. Leaving releases the lock.
    It raises LostError if the lock was lost meanwhile, unless the block has raised an
    error.
    """

    def __init__(self, sessions: Callable[[], Sessions], options: Options) -> None:
        self._entry: _Entry | None = None
        self._lock: BaseLock | None = None
        self._sessions = sessions
        self._options = options
        self._unused = threading.Lock()

    def _begin(self) -> _Entry:
        if not self._unused.acquire(blocking=False):
            raise FencelockError(
                f"call lock({self._options.name!r}) again for each with statement"
            )
        sessions = self._sessions()
        claim = Claim(sessions, self._options)
        self._entry = _Entry(claim, sessions, threading.get_ident(), _current_task())
        return self._entry

    def _register(self, entry: _Entry, blocking: bool) -> float | None:
        deadlock_after = _deadlock_after(entry, blocking)
        live = (other for other in _enclosing.get() if other.is_live)
        _enclosing.set((*live, entry))
        if entry.task:
            _in_tasks.add(entry)
        return deadlock_after

    def _abandon(self) -> None:
        """Release the claim without waiting. Every path ends here, some twice."""
        entry = self._entry
        if entry and entry.claim.engine.is_running():
            entry.left = True
            if not entry.claim.released:
                entry.claim.engine.soon(entry.claim.release)
            _in_tasks.discard(entry)

    # A signal handler can raise where no try statement reaches, such as at the first
    # instruction of __exit__. Only the with statement refers to this object, so it is
    # finalized as soon as the exception is dropped.
    __del__ = _abandon

    def __enter__(self) -> Lock:
        entry = self._begin()
        claim = entry.claim
        try:
            deadlock_after = self._register(entry, blocking=True)
            claim.engine.call(lambda: claim.acquire(deadlock_after))
            self._lock = lock = Lock(claim)
            return lock
        except BaseException:
            self._abandon()
            raise

    async def __aenter__(self) -> AsyncLock:
        entry = self._begin()
        claim = entry.claim
        try:
            deadlock_after = self._register(entry, blocking=False)
            await claim.engine.call_async(lambda: claim.acquire(deadlock_after))
            self._lock = lock = AsyncLock(claim)
            return lock
        except BaseException:
            self._abandon()
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if claim := self._claim_to_finish(kind):
                claim.engine.call(functools.partial(claim.finish, verify=kind is None))
        finally:
            self._abandon()
        self._require_awaited(error)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if claim := self._claim_to_finish(kind):
                finish = functools.partial(claim.finish, verify=kind is None)
                await claim.engine.call_async(finish)
        finally:
            self._abandon()
        self._require_awaited(error)

    def _claim_to_finish(self, kind: type[BaseException] | None) -> Claim | None:
        if self._entry is None:
            raise FencelockError(f"the lock {self._options.name!r} was never taken")
        claim = self._entry.claim
        if kind is None:
            claim.check_process()
        # A forked child that exits leaves the lock to its parent. A coroutine that is
        # being closed may not wait.
        return (
            claim if claim.engine.is_running() and kind is not GeneratorExit else None
        )

    def _require_awaited(self, error: BaseException | None) -> None:
        if self._lock and self._lock._unawaited and isinstance(error, Exception | None):
            raise FenceError(
                f"the fence of {self._options.name!r} was not awaited, and has not run:"
                " write 'await lock.fence(connection)'"
            ) from error

    def __call__(self, function: F) -> F:
        """Decorate a function or a coroutine function: each call takes the lock.

        Fields in the name, as in ``"accounts/{account}"``, are filled in from the
        call's arguments. ``fencelock.current_lock()`` returns the lock.
        """
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(
            function
        ):
            raise TypeError(
                "a generator runs after its call: use a with statement in it"
            )
        template = self._options.name
        signature = inspect.signature(function)
        for _, field, _, _ in string.Formatter().parse(template):
            root = (field or "").partition(".")[0].partition("[")[0]
            if field is not None and root not in signature.parameters:
                raise ValueError(
                    f"{template!r}: the function has no parameter {root!r}"
                )

        def acquisition(*args: Any, **kwargs: Any) -> Acquisition:
            bound = signature.bind(*args, **kwargs)
            bound.apply_defaults()
            name = template.format_map(bound.arguments)
            return Acquisition(
                self._sessions, dataclasses.replace(self._options, name=name)
            )

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with acquisition(*args, **kwargs) as lock:
                previous = _current.set(lock)
                try:
                    return require_finished(function(*args, **kwargs))
                finally:
                    _current.reset(previous)

        @functools.wraps(function)
        async def locked_async(*args: Any, **kwargs: Any) -> Any:
            async with acquisition(*args, **kwargs) as lock:
                previous = _current.set(lock)
                try:
                    return await function(*args, **kwargs)
                finally:
                    _current.reset(previous)

        return cast(
            F, locked_async if inspect.iscoroutinefunction(function) else locked
        )


def require_finished(result: object) -> object:
    """Refuse the result of a function whose work would only begin after the release."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(
            "the function has returned a coroutine, which would run without the lock:"
            " decorate the 'async def' itself, or use once_async"
        )
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(
            "the function has returned a generator, which would run without the lock:"
            " return a list, or use a with statement in the generator"
        )
    return result


def current_lock() -> Any:
    """Return the lock of the innermost decorated function that is running.

    It is a Lock in a function, and an AsyncLock in a coroutine function.
    """
    lock = _current.get(None)
    if lock is None:
        raise FencelockError(
            "current_lock() is for functions with the decorator @lock(...)"
        )
    return lock
