"""``with``, ``async with`` and the decorator, over one claim."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import inspect
import string
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, TypeVar, cast

from . import _claim
from ._claim import Claim
from ._engine import Work, current_caller
from ._errors import FencelockError, LostError, UncertainError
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
        )


# The blocks that the caller is in, or was started in.
_enclosing: contextvars.ContextVar[tuple[_Entry, ...]] = contextvars.ContextVar(
    "fencelock.enclosing", default=()
)
# The blocks of all tasks. Only atomic operations touch it.
_in_tasks: set[_Entry] = set()
_current: contextvars.ContextVar[BaseLock] = contextvars.ContextVar("fencelock.current")


class _Retention:
    """Keeps a lock after its block, until the fenced transaction has ended.

    Otherwise the next holder would find the fence busy, and evict a healthy request.
    Django calls this object after a commit, and drops it after a rollback.
    """

    def __init__(self, entry: _Entry) -> None:
        self.entry = entry
        self._ended = asyncio.Event()
        entry.claim.retained_until.append(self._ended)
        _retentions.add(weakref.ref(self, _retentions.discard))

    def __call__(self) -> None:
        self._end()
        claim = self.entry.claim
        if claim.engine.is_running():
            claim.engine.call(lambda: claim.finish(verify=False))

    def _end(self) -> None:
        if self.entry.claim.engine.is_running():
            self.entry.claim.engine.soon(self._ended.set)

    __del__ = _end


# Only atomic operations touch it.
_retentions: set[weakref.ref[_Retention]] = set()


def _release_retained(entry: _Entry) -> None:
    """Let a transaction take the same lock a second time."""
    for reference in _retentions.copy():
        retention = reference()
        if retention and retention.entry.thread == entry.thread:
            if entry.competes_with(retention.entry):
                _retentions.discard(reference)
                retention()


def _deadlock(entry: _Entry, blocking: bool) -> tuple[float | None, Callable[[], bool]]:
    """Return how long a caller may wait if it might be waiting for itself.

    The function reports whether the blocks that it would wait for are still running.
    """
    options = entry.claim.options

    def exhaust_lock(entries: set[_Entry]) -> bool:
        return sum(other.is_live for other in entries) >= (options.limit or 1)

    enclosing = set(filter(entry.competes_with, _enclosing.get()))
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
    if options.timeout != 0 and exhaust_lock(own):
        return 0, lambda: exhaust_lock(own)
    if options.timeout is None and exhaust_lock(enclosing):
        # The block that has started this task may be waiting for it.
        return options.ttl, lambda: exhaust_lock(enclosing)
    return None, lambda: False


class Acquisition:
    """A lock to be taken: by one ``with`` or ``async with``, or as a decorator.

    Entering raises LockedError at the timeout, UnavailableError if no member answers,
    and ReentrantError if the caller holds the lock itself. Leaving releases the lock.
    It raises LostError if the lock was lost meanwhile. An exception of the block is
    then its cause, unless that is one of this package's, which is passed on.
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
        self._entry = _Entry(claim, sessions, *current_caller())
        return self._entry

    def _register(self, entry: _Entry, blocking: bool) -> Work[None]:
        """Note who waits, and return the work that takes the lock."""
        acquire = functools.partial(entry.claim.acquire, *_deadlock(entry, blocking))
        live = (other for other in _enclosing.get() if other.is_live)
        _enclosing.set((*live, entry))
        if entry.task:
            _in_tasks.add(entry)
        return acquire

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
            _release_retained(entry)
            claim.engine.call(self._register(entry, blocking=True))
            self._lock = lock = Lock(claim)
            return lock
        except BaseException:
            self._abandon()
            raise

    async def __aenter__(self) -> AsyncLock:
        entry = self._begin()
        claim = entry.claim
        try:
            await claim.engine.call_async(self._register(entry, blocking=False))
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
                self._retain()
                with _finishing(claim, error) as finish:
                    claim.engine.call(finish)
        finally:
            self._abandon()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if claim := self._claim_to_finish(kind):
                with _finishing(claim, error) as finish:
                    await claim.engine.call_async(finish)
        finally:
            self._abandon()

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

    def _retain(self) -> None:
        if self._entry and self._lock:
            for transaction in self._lock._transactions.get(current_caller(), []):
                if transaction.on_end and transaction.is_open():
                    transaction.on_end(_Retention(self._entry))

    def __call__(self, function: F) -> F:
        """Decorate a function or a coroutine function: each call takes the lock.

        Fields in the name, as in ``"accounts/{account}"``, are filled in from the
        call's arguments. ``current_lock()`` or ``current_async_lock()`` returns it.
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
                    return require_finished(await function(*args, **kwargs))
                finally:
                    _current.reset(previous)

        return cast(
            F, locked_async if inspect.iscoroutinefunction(function) else locked
        )


@contextlib.contextmanager
def _finishing(claim: Claim, error: BaseException | None) -> Iterator[Work[None]]:
    """Yield the work that ends a block, and report a loss. error is the block's."""
    if error is None:
        try:
            yield functools.partial(claim.finish, verify=True)
        except LostError as lost:
            lost.completed = True
            raise
    elif isinstance(error, Exception) and not isinstance(error, FencelockError):
        # A holder that was evicted gets only a connection error from its driver.
        try:
            yield functools.partial(claim.finish, True, _claim.RELEASE_TIMEOUT)
        except LostError as lost:
            raise lost from error
        except UncertainError:
            pass
    else:
        yield functools.partial(claim.finish, verify=False)


_UNENTERED = contextlib.ContextDecorator, contextlib.AsyncContextDecorator


def require_finished(result: object) -> object:
    """Refuse the result of a function whose work would only begin after the release."""
    if isinstance(result, Coroutine):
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
    if isinstance(result, _UNENTERED):
        raise TypeError(
            "the function has returned a context manager, which would run without the"
            " lock: use a with statement in it"
        )
    return result


def current_lock() -> Lock:
    """Return the lock of the innermost decorated function that is running."""
    lock = _current.get(None)
    if not isinstance(lock, Lock):
        raise FencelockError(
            "current_lock() is for a 'def' with the decorator @lock(...): in an"
            " 'async def', call current_async_lock()"
        )
    return lock


def current_async_lock() -> AsyncLock:
    """Like current_lock, for a coroutine function."""
    lock = _current.get(None)
    if not isinstance(lock, AsyncLock):
        raise FencelockError(
            "current_async_lock() is for an 'async def' with the decorator @lock(...)"
        )
    return lock
