"""Refuses a lock or a transaction in a dependency of FastAPI that yields.

Such a block can end after the response has been sent, so neither a lost lock nor a
failed commit would reach the client. And the waiters in a ``def`` dependency use up the
threads that the holder needs to go on, which blocks the lock for good. So do those in
the generator of a streamed response. FastAPI offers no way to tell where a call comes
from, so this looks at the stack.
"""

import inspect
from types import FrameType

from ._errors import FenceError

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_TAKING = ("_begin", "__enter__", "__aenter__", "acquire", "acquire_async")


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_driver(frame: FrameType) -> bool:
    """Report whether a frame enters a dependency, or streams from a thread pool."""
    module = _module(frame)
    if module.startswith("anyio._backends."):
        return frame.f_code.co_name == "run"  # a worker thread, not the test runner
    return module.startswith(("fastapi.dependencies.", "starlette.concurrency"))


def _returns_with_the_lock(frame: FrameType) -> bool:
    return (
        bool(frame.f_code.co_flags & _GENERATOR)
        or frame.f_code.co_name in _TAKING
        or _module(frame) == "contextlib"
    )


def refuse_dependency(name: str) -> None:
    """Raise an error if the caller, which begins a block, is in such a dependency."""
    here = inspect.currentframe()
    frame = here.f_back if here else None
    del here  # or the cycle would keep the callers' objects alive
    yields = False
    while frame and _returns_with_the_lock(frame):
        yields = yields or bool(frame.f_code.co_flags & _GENERATOR)
        frame = frame.f_back
    if frame and yields and _is_driver(frame):
        raise FenceError(
            f"{name!r} is taken in a dependency or a response that yields, which may"
            " end only after the status is sent, and can use up FastAPI's threads. Take"
            " the lock and run the transaction in the endpoint"
        )
