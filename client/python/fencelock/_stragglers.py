"""Finds the tasks and threads that a block has left running with its connection.

A block uses the program's own connection, which we can neither revoke nor watch. So a
straggler, such as a sibling of the task that has failed in ``asyncio.gather``, could
write in the next transaction, or in none. The call therefore keeps its transaction open
until the stragglers have ended, and closes the connection if that takes too long
(_transaction). Nothing is canceled, and work without the connection (_reach) is ignored.

Tasks. While a block is open, the event loop's task factory notes each task that is
created in the block's context. It calls the program's own factory, which is put back
afterwards. The alternative is a scan of all tasks, for which every commit would pay.
That is done only if the factory has been replaced, or if one of the block's tasks has
failed it. The others are then most likely parts of the same work, so they count unless
they certainly lack the connection.

Threads. Python records neither who has started a thread, nor who has given work to a
pool. A thread counts as the block's if the block's code mentions both a way to start one
and the function that the thread runs, and that was not yet running when the block began.
Looser rules would close a connection that several threads use in turns. Work that still
waits in a pool's queue is not seen.
"""

import asyncio
import collections
import contextvars
import functools
import inspect
import sys
import time
import traceback
import weakref
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType
from typing import Any

from . import _reach
from ._reach import Caution

# Code that mentions none of these is taken to start no thread.
_STARTING = {"Thread", "Timer", "submit", "to_thread", "run_in_executor"}

# The seconds that a thread gets to take up the work that it has just been given.
_HANDOVER = 0.001

_WRAPPERS = ("__enter__", "__aenter__", "enter_context", "enter_async_context")
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR

# The keys of the blocks in which the current code runs, or in which its task was created.
_blocks = contextvars.ContextVar[tuple[object, ...]]("fencelock.blocks", default=())


class _TaskFactory:
    """Creates tasks as the loop would, and notes those of the open blocks."""

    def __init__(self, previous: Any) -> None:
        self.previous = previous
        self.open: dict[object, Stragglers] = {}

    def __call__(self, loop: Any, coroutine: Any, **options: Any) -> Any:
        if self.previous:
            task = self.previous(loop, coroutine, **options)
        else:
            task = asyncio.Task(coroutine, loop=loop, **options)

        for key in _blocks.get():
            if key in self.open:
                self.open[key].note(task, coroutine)
        return task

    def __getattr__(self, name: str) -> Any:
        # AnyIO recognizes asyncio's eager factory by its attributes, and must avoid it.
        return getattr(self.previous, name)


def _module(frame: FrameType) -> object:
    return frame.f_globals.get("__name__")


def _block_frames() -> Iterator[FrameType]:
    """Yield the frame whose with statement is beginning, and those of its wrappers."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if not _reach.is_library(_module(frame)):
            yield frame
            code = frame.f_code
            if not code.co_flags & _GENERATOR and code.co_name not in _WRAPPERS:
                return


def _names(frames: Iterable[FrameType]) -> set[str]:
    own = (frame for frame in frames if not _reach.is_library(_module(frame)))
    return {name for frame in own for name in _reach.names(frame.f_code)}


def _error_frames(error: BaseException | None) -> Iterator[FrameType]:
    """Yield the frames through which an error has passed, and those that led to it."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield from (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        error = error.__cause__ or error.__context__


def _threads() -> Iterator[list[FrameType]]:
    """Yield the stack of each other thread, from the function that it was given."""
    tops = sys._current_frames()
    others = [top for top in tops.values() if top.f_globals is not globals()]
    tops.clear()  # it refers to this very frame
    for top in others:
        stack = [frame for frame, _ in traceback.walk_stack(top)]
        while stack and _reach.is_standard(_module(stack[-1])):
            stack.pop()
        if stack:
            yield stack[::-1]


class Stragglers:
    """The work that one block starts. Create it as the block begins, and close it."""

    def __init__(self) -> None:
        # Whether a task, or the first frame of a thread, has the connection.
        self._verdicts: dict[object, bool] = {}

        frames = list(_block_frames())
        # With python -m, the module's name is __main__, and does not tell its package.
        variables = frames[-1].f_globals if frames else {}
        self._home = variables.get("__package__") or variables.get("__name__")
        self._names = _names(frames)
        self._uses_threads = not self._names.isdisjoint(_STARTING)
        if self._uses_threads:
            self._verdicts = {stack[0]: False for stack in _threads()}

        self._caution = Caution.LOW
        self._tasks = weakref.WeakSet[asyncio.Task[Any]]()
        self._task_codes: set[CodeType | None] = set()  # also of those that have ended
        self._key = object()
        self._factory: _TaskFactory | None = None
        try:
            self._loop = asyncio.get_running_loop()
        except RuntimeError:
            return

        self._caller = asyncio.current_task()
        factory = self._loop.get_task_factory()
        if not isinstance(factory, _TaskFactory):
            factory = _TaskFactory(factory)
            self._loop.set_task_factory(factory)
        factory.open[self._key] = self
        self._factory = factory
        _blocks.set((*_blocks.get(), self._key))

    def close(self) -> None:
        self._verdicts.clear()
        if factory := self._factory:
            self._factory = None
            _blocks.set(tuple(key for key in _blocks.get() if key is not self._key))
            del factory.open[self._key]
            previous = factory.previous
            if not factory.open and self._loop.get_task_factory() is factory:
                self._loop.set_task_factory(previous)

    def note(self, task: asyncio.Task[Any], coroutine: object) -> None:
        self._tasks.add(task)
        self._task_codes.add(getattr(coroutine, "cr_code", None))

    def end_block(self, error: BaseException | None) -> None:
        """Note that the block has ended. Its error shows more of the code that it ran."""
        if error is not None:
            frames = list(_error_frames(error))
            self._names |= _names(frames)
            in_pool = any(
                str(_module(each)).startswith("concurrent.") for each in frames
            )
            in_task = any(frame.f_code in self._task_codes for frame in frames)
            self._uses_threads = in_pool or not self._names.isdisjoint(_STARTING)
            has_siblings = in_pool or in_task or "gather" in self._names
            self._caution = Caution.HIGH if has_siblings else Caution.MEDIUM
        if self._uses_threads and not self._factory:  # never block a loop
            time.sleep(_HANDOVER)

    def find(self, handles: list[object]) -> str | None:
        """Return the name of a function that still runs, and has one of handles."""
        search = functools.partial(_reach.Search, handles, self._home, self._caution)

        # Tasks that run the same code share a search, because there can be thousands.
        searches = collections.defaultdict[object, _reach.Search](search)
        for task in self._running_tasks():
            coroutine = task.get_coro()
            if task not in self._verdicts:
                code = getattr(coroutine, "cr_code", None)
                self._verdicts[task] = searches[code].from_task(task)
            if self._verdicts[task]:
                return getattr(coroutine, "__name__", task.get_name())

        for stack in _threads() if self._uses_threads else ():
            first = stack[0]
            if first.f_code.co_name in self._names:
                if first not in self._verdicts:
                    self._verdicts[first] = search().from_frames(stack)
                if self._verdicts[first]:
                    return first.f_code.co_name

        return None

    def _running_tasks(self) -> list[asyncio.Task[Any]]:
        if not self._factory:
            return []

        is_replaced = self._loop.get_task_factory() is not self._factory
        if is_replaced or self._caution is Caution.HIGH:
            for task in asyncio.all_tasks(self._loop):
                if self._key in task.get_context().get(_blocks, ()):
                    self._tasks.add(task)

        ours = self._caller, asyncio.current_task(self._loop)
        return [task for task in self._tasks if task not in ours and not task.done()]
