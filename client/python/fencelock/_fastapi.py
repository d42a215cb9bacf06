"""Refuses a lock or a transaction in a dependency of FastAPI that yields.

Such a block can end after the response has been sent, so neither a lost lock nor a
failed commit would reach the client. Worse, waiters in a ``def`` dependency use up the
threads that the holder needs to continue, which blocks the lock forever. The same
happens in the generator of a streamed response.

Only the call stack shows this mistake. FastAPI runs a dependency in the same task or
thread pool as the endpoint, where a lock is correct, and sets no context variable that
tells the two apart. The alternatives are to patch FastAPI, or to rely on a middleware
that the mistaken program would not have installed.

The walk stops at the first ordinary function. Of a library's frame, it reads only the
flags and the public part of the module's name, because private names change without
notice. If FastAPI moves this work to another package, the refusal goes away, and correct
programs are unaffected.
"""

import inspect
from types import FrameType

from ._errors import FenceError

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_TAKING = ("__enter__", "__aenter__", "acquire", "acquire_async")
_STACKING = ("enter_context", "enter_async_context")  # of contextlib's exit stacks


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_framework(frame: FrameType) -> bool:
    """Report whether a frame enters a dependency, or streams from a thread pool."""
    module = _module(frame)
    if module.startswith("anyio."):
        # A worker thread runs ordinary functions, but the pytest plugin awaits a fixture.
        return not frame.f_code.co_flags & inspect.CO_COROUTINE
    return module.startswith(("fastapi.dependencies.", "starlette.concurrency"))


def _returns_with_the_lock(frame: FrameType) -> bool:
    code = frame.f_code
    return bool(code.co_flags & _GENERATOR) or code.co_name in _TAKING + _STACKING


def refuse_dependency(name: str) -> None:
    """Raise an error if the caller, which begins a block, is in such a dependency."""
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name not in _TAKING:
        frame = frame.f_back

    yields = False
    while frame and _returns_with_the_lock(frame):
        yields = yields or bool(frame.f_code.co_flags & _GENERATOR)
        frame = frame.f_back

    if frame and yields and _is_framework(frame):
        raise FenceError(
            f"{name!r} is taken in a dependency or a response that yields, which may"
            " end only after the status is sent, and can use up FastAPI's threads. Take"
            " the lock and run the transaction in the endpoint"
        )
