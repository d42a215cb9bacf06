"""The thread on which the protocol runs.

Each process has one engine: a daemon thread with a private event loop. Connections,
sessions and claims belong to it. The program's threads and tasks hand it coroutines and
wait for their results, so neither a signal handler nor a cancellation can stop the
protocol halfway, and a blocked event loop of the program delays no renewal.
"""

import _thread
import asyncio
import contextlib
import contextvars
import copy
import logging
import math
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from . import _clock
from ._errors import FencelockError

type Work[T] = Callable[[], Coroutine[Any, Any, T]]
type Caller = tuple[int, asyncio.Task[Any] | None]

logger = logging.getLogger("fencelock")


def _new_selector() -> selectors.BaseSelector:
    """Return a selector that also works where the thread is a greenlet."""
    pid = os.getpid()
    # Avoid epoll: a forked child shares its parent's instance, and empties it on exit.
    # Windows has no poll, and eventlet removes it.
    base: Any = getattr(selectors, "PollSelector", selectors.SelectSelector)

    class Selector(base):  # type: ignore[misc]
        def select(self, timeout: float | None = None) -> Any:
            # Other greenlets would count as asynchronous code, which Django refuses.
            # Despite its name, asyncio exports _set_running_loop, for event loops.
            loop = asyncio.get_running_loop()
            asyncio._set_running_loop(None)
            ready = super().select(timeout)

            if pid != os.getpid():  # unlike a thread, a greenlet survives a fork
                threading.Event().wait()
            asyncio._set_running_loop(loop)
            return ready

    return Selector()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop whose timers run in real time, even if a test has frozen it."""

    def time(self) -> float:
        return _clock.monotonic()


class Engine:
    """An event loop on a thread of its own."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        # The loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop = _Loop(_new_selector())
        self._loop.set_exception_handler(self._report)

        # The turns to begin a TLS handshake. Long polls have their own, so that waiters
        # never delay a holder.
        self.turn = asyncio.Lock()
        self.poll_turn = asyncio.Lock()

    def start(self) -> None:
        # Unlike Thread.start, this cannot be interrupted halfway by a signal.
        _thread.start_new_thread(self._run, ())

    def _run(self) -> None:
        with contextlib.closing(self._loop):
            self._loop.run_forever()

    def stop(self) -> None:
        self.soon(self._loop.stop)

    def _report(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if self.is_running():
            loop.default_exception_handler(context)

    def is_running(self) -> bool:
        """Report whether the thread exists: it survives neither a fork nor the exit."""
        return self.pid == os.getpid() and not sys.is_finalizing()

    def soon(self, callback: Callable[[], object]) -> None:
        """Call back on the engine's thread, in order. Safe anywhere, even __del__."""
        self._loop.call_soon_threadsafe(callback, context=contextvars.Context())

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task. Only for the engine's thread."""
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if error and not isinstance(error, (FencelockError, OSError)):
            logger.error("unexpected error", exc_info=error)

    def call[T](self, work: Work[T]) -> T:
        """Run work, and block until it ends. An interruption cancels it."""
        # An interruption can leave the mutex of an Event or a Future locked, and the
        # engine would wait for it. Releasing a plain lock never waits.
        done = threading.Lock()
        done.acquire()

        handoff = _Handoff(self, work, done.release)
        try:
            self.soon(handoff.start)
            while not done.acquire(timeout=1):  # not every system interrupts the wait
                if not self.is_running():
                    raise FencelockError("the process has forked or is exiting")
        except BaseException:
            self.soon(handoff.cancel)
            raise

        return handoff.result()

    async def call_async[T](self, work: Work[T]) -> T:
        """Run work, and wait on the caller's event loop. A cancellation cancels it."""
        loop = asyncio.get_running_loop()
        done = asyncio.Event()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # the caller's loop is closed
                loop.call_soon_threadsafe(done.set)

        handoff = _Handoff(self, work, wake)
        try:
            self.soon(handoff.start)
            await done.wait()
        except BaseException:
            self.soon(handoff.cancel)
            raise

        return handoff.result()


class _Handoff[T]:
    """Work that another thread waits for."""

    def __init__(self, engine: Engine, work: Work[T], wake: Callable[[], None]) -> None:
        self._engine = engine
        self._work = work
        self._wake = wake
        self._task: asyncio.Task[T] | None = None

    def start(self) -> None:
        self._task = self._engine.spawn(self._work())
        self._task.add_done_callback(lambda _: self._wake())

    def cancel(self) -> None:
        if self._task:
            self._task.cancel()

    def result(self) -> T:
        assert self._task
        return self._task.result()


# The engines are keyed by process ID, since uWSGI forks without running Python's hooks.
_engines: dict[int, Engine] = {}
# A child keeps its parent's engines, because collecting them would close their streams.
_inherited: list[Engine] = []


def engine() -> Engine:
    """Return this process's engine, and start it if necessary."""
    if found := _engines.get(os.getpid()):
        return found

    new = Engine()
    new.start()  # first, so that an interruption leaves no engine without a thread
    found = _engines.setdefault(new.pid, new)
    if found is not new:
        new.stop()
    return found


def _after_fork() -> None:
    _inherited.extend(_engines.values())
    _engines.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def current_caller() -> Caller:
    """Return the calling thread's ID, and its running task, if any."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop is running
        task = None
    return threading.get_ident(), task


class Lifetime:
    """The time until a session or a claim ends. Any thread may read error."""

    def __init__(self) -> None:
        self.error: FencelockError | None = None
        self._ended = asyncio.Event()
        self._timeouts: set[asyncio.Timeout] = set()  # one for each call of run

    def end(self, error: FencelockError) -> None:
        """End the lifetime, and cancel the work in it. Only the first call counts."""
        if self.error is None:
            self.error = error
            self._ended.set()
            for timeout in self._timeouts:
                timeout.reschedule(-math.inf)

    def check(self) -> None:
        """Raise the reason for the end, if there is one."""
        if self.error:  # a copy, because each raise adds to an error's traceback
            raise copy.copy(self.error) from self.error.__cause__

    async def wait(self) -> None:
        await self._ended.wait()

    async def run[T](self, work: Work[T]) -> T:
        """Run work. If the lifetime ends first, cancel it and raise the reason.

        The work runs in the caller's task, because a separate task would cost far more.
        As with any timeout, work that is ready to run goes on until its next wait.
        """
        self.check()

        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._timeouts.add(timeout)
                return await work()
        except TimeoutError:
            self.check()
            raise
        finally:
            self._timeouts.discard(timeout)
