"""Refuses a lock or a transaction in a dependency of FastAPI that yields.

Such a block can end after the response has been sent, so neither a lost lock nor a
failed commit would reach the client. Worse, waiters in a ``def`` dependency use up the
threads that the holder needs to continue, which blocks the lock forever. The same
happens in the generator of a streamed response.

Only the call stack shows this mistake. FastAPI runs a dependency in the same task or
thread pool as the endpoint, where a lock is correct, and sets no context variable that
tells the two apart. The alternatives are to patch FastAPI, or to rely on a middleware
that the mistaken program would not have installed.

The walk stops at the first function that may end the block before it returns: one that
has a ``with`` or a ``try``, or mentions a method such as ``release``. To go on there would
refuse correct programs. Of a library's frame, it relies only on public names, because
private ones change without notice. If FastAPI moves this work to another package, the
refusal goes away, and correct programs are unaffected.
"""

import dis
import inspect
from types import FrameType

from ._errors import FenceError

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_TAKING = ("__enter__", "__aenter__", "acquire", "acquire_async")
_STACKING = ("enter_context", "enter_async_context")  # of contextlib's exit stacks
_ENDING = {"__exit__", "__aexit__", "release", "close", "aclose"}
_HANDLER = dis.opmap["PUSH_EXC_INFO"]  # each try and each with statement has one


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_framework(frame: FrameType) -> bool:
    """Report whether a frame enters a dependency, or streams from a thread pool."""
    module = _module(frame)
    if module.startswith("anyio."):
        # A worker thread runs ordinary functions, but the pytest plugin awaits a fixture.
        return not frame.f_code.co_flags & inspect.CO_COROUTINE
    return module.startswith(("fastapi.dependencies.", "starlette.concurrency"))


def _awaits_request_code(frame: FrameType) -> bool:
    """Report whether a frame awaits an ``async def`` dependency or endpoint."""
    module = _module(frame)
    if module == "fastapi.routing":
        return frame.f_code.co_name == "run_endpoint_function"
    return module.startswith("fastapi.dependencies.")


def _may_end_the_block(frame: FrameType) -> bool:
    code = frame.f_code
    return _HANDLER in code.co_code[::2] or not _ENDING.isdisjoint(code.co_names)


def _outlasts_the_endpoint(is_transaction: bool) -> bool:
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name not in _TAKING:
        frame = frame.f_back

    yields = False  # whether a generator has the block, and no function above it yet
    while frame:
        if frame.f_code.co_flags & _GENERATOR:
            yields = True
        elif frame.f_code.co_name not in _TAKING + _STACKING:
            if yields and _is_framework(frame):
                return True
            # Unlike a transaction, a lock may be meant to last for many requests.
            if is_transaction and _awaits_request_code(frame):
                return True
            if _may_end_the_block(frame):
                return False
            yields = False
        frame = frame.f_back

    return False


def refuse_dependency(name: str, *, is_transaction: bool = False) -> None:
    """Raise an error if the caller, which begins a block, is in such a dependency."""
    if _outlasts_the_endpoint(is_transaction):
        raise FenceError(
            f"{name!r} is taken in a dependency, a response or another generator. That"
            " may end only after the status is sent, and can use up FastAPI's threads."
            " Put the with statements in the endpoint. If the block ends before the"
            " yield, you can instead move it into a function that returns:\n\n"
            "    async def step():\n"
            "        async with fencelock.lock(name) as lock:\n"
            "            return ...\n\n"
            "    yield await step()  # without asyncio: yield step()"
        )
