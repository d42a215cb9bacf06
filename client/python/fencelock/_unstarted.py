"""Work that a program has set up under a lock, and has not started.

Python runs neither an iterator nor a coroutine until somebody asks it to. Once the lock
or the update has ended, that is too late, and the caller must not be told of a success.
"""

import asyncio
import inspect
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterator,
)
from typing import Any

from ._errors import FenceError


def is_lazy(result: object) -> bool:
    """Report whether a function's result is a generator, or an iterator such as a map.

    Files and cursors are iterators too, but they are results of work that has been done.
    What sets them apart is that they can be closed.
    """
    if isinstance(result, Generator | AsyncGenerator):
        return True
    return isinstance(result, Iterator | AsyncIterator) and not hasattr(result, "close")


class UnstartedWrites:
    """The writing coroutines of one lock that have not had their first step."""

    def __init__(self, name: str) -> None:
        self._name = name
        # Threads may share a lock, so only atomic operations are used.
        self._coroutines: dict[tuple[str, object], Coroutine[Any, Any, None]] = {}

    def add(
        self, method: str, write: Callable[[], Awaitable[None]]
    ) -> Coroutine[Any, Any, None]:
        """Return a coroutine that is named after method, and awaits write."""
        key = method, object()

        async def start() -> None:
            self._coroutines.pop(key, None)
            await write()

        start.__qualname__ = method
        coroutine = self._coroutines[key] = start()
        return coroutine

    async def refuse(self) -> None:
        """Raise FenceError if a write was neither awaited nor handed to a task."""
        if not self._coroutines:
            return
        await asyncio.sleep(0)  # each task that exists now gets its first step

        # One that was closed, or whose task was canceled, is not in this state either.
        forgotten = [
            (method, coroutine)
            for (method, _), coroutine in self._coroutines.copy().items()
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
        ]
        for _, coroutine in forgotten:
            coroutine.close()

        if forgotten:
            methods = ", ".join(sorted({method for method, _ in forgotten}))
            raise FenceError(
                f"a call of {methods} behind {self._name!r} was never awaited, and has"
                " written nothing. The block's other work has run: add the await"
            )
