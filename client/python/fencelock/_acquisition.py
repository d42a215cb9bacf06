"""``with``, ``async with`` and the decorator, over one claim."""

import asyncio
import contextlib
import contextvars
import dataclasses
import datetime
import dis
import enum
import functools
import inspect
import pathlib
import string
import threading
import uuid
from annotationlib import Format
from collections.abc import Callable, Coroutine, Iterator
from types import FrameType, FunctionType, MethodType, TracebackType
from typing import TYPE_CHECKING, Any, cast

from . import _fastapi, _nesting
from ._claim import Claim, State
from ._engine import Work, current_caller, logger
from ._errors import FencelockError, LostError
from ._locks import AsyncLock, BaseLock, Lock
from ._session import Sessions
from ._settings import Options


@dataclasses.dataclass(eq=False)
class _Entry:
    """A claim, and the thread or task that made it."""

    claim: Claim
    sessions: Sessions
    thread: int
    task: asyncio.Task[Any] | None
    left: bool = False  # the block has ended, though the engine may not know yet

    @property
    def is_live(self) -> bool:
        return not self.left and self.claim.lifetime.error is None

    def competes_with(self, other: _Entry) -> bool:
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
# The running blocks of all tasks. Only atomic operations are used, so it has no mutex.
_in_tasks: set[_Entry] = set()
_current: contextvars.ContextVar[BaseLock] = contextvars.ContextVar("fencelock.current")


def _deadlock_check(
    entry: _Entry, blocking: bool
) -> tuple[float | None, Callable[[], bool]]:
    """Return how long a caller may wait if it might be waiting for itself.

    The second result is a function that reports whether the blocks that the caller
    would wait for are still running.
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


_WITH_LOOKUP = dis.opmap["LOAD_SPECIAL"]  # only with and async with compile to this


class NotedExit:
    """An ``__exit__`` that notes whether a with statement has looked it up.

    A with statement looks the method up before it enters. So do hasattr and ExitStack,
    and only the caller's current instruction tells them apart.
    """

    def __init__(self, method: Any) -> None:
        self._method = method

    def __get__(self, acquisition: Any, owner: type) -> Any:
        if acquisition and not acquisition._unused.locked():
            caller = cast(FrameType, inspect.currentframe()).f_back
            if caller and caller.f_code.co_code[caller.f_lasti] == _WITH_LOOKUP:
                acquisition._in_statement = True
        return self._method.__get__(acquisition, owner)


class Acquisition:
    """A lock to be taken: by one ``with`` or ``async with``, or as a decorator.

    Entering raises LockedError at the timeout, UnavailableError if no member answers,
    and ReentrantError if the caller holds the lock itself. Leaving releases the lock.
    It raises LostError if the lock was lost meanwhile, with the block's exception, if
    any, as the cause. An exception of this package is passed on unchanged instead.

    If one of the lock's transactions is still running at the end, it is prevented from
    committing, and a block without an exception raises FenceError.
    """

    def __init__(self, sessions: Callable[[], Sessions], options: Options) -> None:
        self._in_statement = False  # see NotedExit

        self._entry: _Entry | None = None
        self._lock: BaseLock | None = None
        self._sessions = sessions
        self._options = options
        self._unused = threading.Lock()

    def _begin(self, blocking: bool) -> _Entry:
        if not self._unused.acquire(blocking=False):
            raise FencelockError(
                f"call lock({self._options.name!r}) again for each with statement"
            )

        if blocking or not self._options.limit:  # a permit has no fence to outlive
            _fastapi.refuse_dependency(self._options.name)

        sessions = self._sessions()
        if not self._options.limit:
            _nesting.refuse_lock(sessions, self._options.name)
        claim = Claim(sessions, self._options)
        self._entry = _Entry(claim, sessions, *current_caller())
        return self._entry

    def _register(self, entry: _Entry, blocking: bool) -> Work[None]:
        """Note who waits, and return the work that takes the lock."""
        deadlock_check = _deadlock_check(entry, blocking)
        acquire = functools.partial(entry.claim.acquire, *deadlock_check)

        live = (other for other in _enclosing.get() if other.is_live)
        _enclosing.set((*live, entry))
        if entry.task:
            _in_tasks.add(entry)

        return acquire

    def _abandon(self) -> None:
        """Release the claim without waiting. Every exit calls this at least once."""
        entry = self._entry
        if entry and entry.claim.engine.is_running():
            entry.left = True
            if entry.claim.state is not State.RELEASED:
                entry.claim.engine.soon(entry.claim.release)
            _in_tasks.discard(entry)

    def __del__(self) -> None:
        # A signal handler can raise where no try statement reaches, such as at the
        # first instruction of __exit__. Only the with statement refers to this object,
        # so it is finalized as soon as the exception is dropped. A lock that was
        # entered in any other way stays held: its program may still rely on it.
        if self._in_statement:
            self._abandon()
        elif self._entry:
            _in_tasks.discard(self._entry)

    def __enter__(self) -> Lock:
        entry = self._begin(blocking=True)
        claim = entry.claim
        try:
            claim.engine.call(self._register(entry, blocking=True))
            self._lock = lock = Lock(claim)
            return lock
        except BaseException:
            self._abandon()
            raise

    async def __aenter__(self) -> AsyncLock:
        entry = self._begin(blocking=False)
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
            if lock := self._lock_to_end(error):
                with completing(error):
                    cast(Lock, lock)._end(error)
        finally:
            self._abandon()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if lock := self._lock_to_end(error):
                with completing(error):
                    await cast(AsyncLock, lock)._end(error)
        finally:
            self._abandon()

    if not TYPE_CHECKING:
        __exit__ = NotedExit(__exit__)
        __aexit__ = NotedExit(__aexit__)

    def _lock_to_end(self, error: BaseException | None) -> BaseLock | None:
        lock = self._lock
        if lock is None:
            raise FencelockError(f"the lock {self._options.name!r} was never taken")
        if error is None:
            lock._claim.check_process()

        if not lock._claim.engine.is_running():
            return None  # a forked child that exits leaves the lock to its parent
        if isinstance(error, GeneratorExit):  # a closing generator must not wait
            logger.warning(
                "the lock %r is released, because its generator or coroutine was closed"
                " or collected. To hold a lock without a block, call acquire",
                lock.name,
            )
            return None

        return lock

    def __call__[F: Callable[..., Any]](self, function: F) -> F:
        """Decorate a function or a coroutine function: each call takes the lock.

        Fields in the name, as in ``"accounts/{account}"``, are filled in from the
        call's arguments. They must be strings, integers, UUIDs, dates, paths or enums.
        ``current_lock()`` or ``current_async_lock()`` returns the lock.
        """
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(
            function
        ):
            raise TypeError(
                "a generator runs after its call: use a with statement in it"
            )

        template = self._options.name
        signature = inspect.signature(
            _unannotated(function), annotation_format=Format.FORWARDREF
        )
        for _, field, _, _ in string.Formatter().parse(template):
            root = (field or "").partition(".")[0].partition("[")[0]
            if field is not None and root not in signature.parameters:
                raise ValueError(
                    f"{template!r}: the function has no parameter {root!r}"
                )

        def acquisition(*args: Any, **kwargs: Any) -> Acquisition:
            bound = signature.bind(*args, **kwargs)
            bound.apply_defaults()
            name = _NameFormatter().vformat(template, (), bound.arguments)
            return Acquisition(
                self._sessions, dataclasses.replace(self._options, name=name)
            )

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with acquisition(*args, **kwargs) as lock:
                with _current.set(lock):
                    return require_finished(function(*args, **kwargs))

        @functools.wraps(function)
        async def locked_async(*args: Any, **kwargs: Any) -> Any:
            async with acquisition(*args, **kwargs) as lock:
                with _current.set(lock):
                    return require_finished(await function(*args, **kwargs))

        return cast(
            F, locked_async if inspect.iscoroutinefunction(function) else locked
        )


@contextlib.contextmanager
def completing(error: BaseException | None) -> Iterator[None]:
    """Note in a LostError whether the block completed. error is what it raised."""
    _note_cut_short(error)
    try:
        yield
    except LostError as lost:
        lost.completed = error is None
        raise


def _note_cut_short(error: BaseException | None) -> None:
    """Correct the error of an inner lock, whose loss has cut the outer block short."""
    if isinstance(error, LostError):
        error.completed = False
    elif isinstance(error, BaseExceptionGroup):  # as from a TaskGroup
        for each in error.exceptions:
            _note_cut_short(each)


def _unannotated(function: Any) -> Any:
    """Return a callable with the same parameters, but without a function's annotations.

    They may name what is not defined yet, or a lazy import that would be circular now.
    ``inspect.signature`` evaluates them in every format. The cases are in its order.
    Classes and callable objects keep theirs.
    """
    function = inspect.unwrap(
        function,
        stop=lambda each: hasattr(each, "__signature__") or inspect.ismethod(each),
    )
    match function:
        case MethodType():
            return MethodType(_unannotated(function.__func__), function.__self__)
        case object(__signature__=_) | object(__partialmethod__=_):
            return function
        case functools.partial(func=inner, args=args, keywords=keywords):
            return functools.partial(_unannotated(inner), *args, **keywords)
        case FunctionType():
            return FunctionType(
                function.__code__,
                {},
                argdefs=function.__defaults__,
                closure=function.__closure__,
                kwdefaults=function.__kwdefaults__,
            )
    return function


class _NameFormatter(string.Formatter):
    """Fills a name in with values whose text is the same in every process."""

    _STABLE = str, int, uuid.UUID, datetime.date, pathlib.PurePath, enum.Enum

    def get_field(self, field_name: str, args: Any, kwargs: Any) -> Any:
        value, key = super().get_field(field_name, args, kwargs)
        if not isinstance(value, self._STABLE):
            raise TypeError(
                f"{{{field_name}}} is a {type(value).__name__}, whose text may differ"
                " between callers, so they would take different locks. Name a string or"
                f" an integer, as in {{{field_name}.id}}"
            )

        if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
            value = value.astimezone(datetime.UTC)  # one name for one instant
        return value, key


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
