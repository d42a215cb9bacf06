"""Refuses a lock in a dependency of FastAPI that yields.

Such a block can end after the response has been sent, so neither a lost lock nor a
doomed transaction would reach the client. And the waiters in a ``def`` dependency use
up the threads that the holder needs to go on, which blocks the lock for good. FastAPI
offers no way to tell where a call comes from, so this looks at the stack.
"""

import inspect
from types import FrameType

from ._errors import FencelockError

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_TAKING = ("__enter__", "__aenter__", "acquire", "acquire_async")
# What enters an asynchronous dependency, and the thread pool that enters the others.
_ENTERED_BY = ("fastapi.dependencies.", "anyio._backends.")


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _returns_with_the_lock(frame: FrameType) -> bool:
    return (
        bool(frame.f_code.co_flags & _GENERATOR)
        or frame.f_code.co_name in _TAKING
        or _module(frame) == "contextlib"
    )


def refuse_dependency(name: str, frame: FrameType | None) -> None:
    """Raise an error if frame, which takes a lock, leads back to such a dependency."""
    yields = False
    while frame and _returns_with_the_lock(frame):
        yields = yields or bool(frame.f_code.co_flags & _GENERATOR)
        frame = frame.f_back
    if frame and yields and _module(frame).startswith(_ENTERED_BY):
        raise FencelockError(
            f"{name!r} is taken in a dependency that yields, which may end only after"
            " the response is sent, and can use up FastAPI's threads. Take the lock in"
            " the endpoint, and begin and commit the transaction inside its block"
        )
