"""Finds out whether running code has a connection within its reach.

The search starts at the variables of a coroutine or a frame, and goes breadth first. It
follows every item of a container, but only those attributes and globals whose names
occur in code that it has met. So a task that runs ``self.notify()`` does not have
``self.db``, unless ``notify``, or something that it calls, mentions ``db``.

It reads no code of the standard library, which leads to everything, or of a database
library, whose pools know all their connections. An object of the latter, such as a
cursor, counts if it refers to the connection directly.

It misses a connection that is found by a computed name, is handed over later, or is
further away than MAX_OBJECTS. It changes nothing, and evaluates no ordinary property.
"""

import asyncio
import collections
import contextlib
import contextvars
import functools
import gc
import itertools
import sys
import threading
from collections.abc import Iterable, Mapping
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

# This keeps a search within about ten milliseconds.
MAX_OBJECTS = 2000

_LIBRARIES = {
    *("asyncpg", "django", "fencelock", "psycopg", "psycopg2", "psycopg_pool"),
    *("pymysql", "sqlalchemy", "sqlite3"),
}
# These belong to other work than the one that refers to them.
_OPAQUE = (asyncio.Future, asyncio.AbstractEventLoop, threading.local, FrameType)
# What these refer to is not among their attributes, even if they have some.
_CONTAINERS = (dict, list, tuple, set, functools.partial, classmethod, staticmethod)
# Code calls these methods without naming them.
_IMPLICIT = {
    *("__call__", "__getattr__", "__getitem__", "__await__", "__iter__", "__aiter__"),
    *("__enter__", "__exit__", "__aenter__", "__aexit__"),
}


def _package(module: object) -> str:
    return str(module).partition(".")[0]


def is_standard(module: object) -> bool:
    """Report whether the module of this name is in the standard library."""
    return _package(module) in sys.stdlib_module_names


def is_library(module: object) -> bool:
    """Report whether the module of this name is ours, or a database library's."""
    return _package(module) in _LIBRARIES


@functools.lru_cache(maxsize=1024)
def names(code: CodeType) -> frozenset[str]:
    """Return the attributes, globals and inner functions that code mentions."""
    inner = [each for each in code.co_consts if isinstance(each, CodeType)]
    own = frozenset([*code.co_names, *(each.co_name for each in inner)])
    return own.union(*map(names, inner))


def _attributes(value: object) -> dict[str, Any] | None:
    # A lazy proxy would load its object in its own __getattribute__.
    with contextlib.suppress(Exception):
        return dict(object.__getattribute__(value, "__dict__"))
    return None


class _Search:
    def __init__(self, targets: Iterable[object]) -> None:
        self._targets = {id(each): each for each in targets}
        self._seen: dict[int, object] = {}  # it keeps the objects, and so their IDs
        self._queue = collections.deque[object]()
        self._mentioned = set(_IMPLICIT)
        self._unmentioned = collections.defaultdict[str, list[object]](list)

    def add(self, values: Iterable[object]) -> None:
        # What the garbage collector does not track refers to nothing of interest.
        for value in itertools.islice(filter(gc.is_tracked, values), MAX_OBJECTS):
            if id(value) not in self._seen:
                self._seen[id(value)] = value
                self._queue.append(value)

    def add_code(self, code: CodeType, module: Mapping[str, object]) -> None:
        if is_standard(module.get("__name__")) or is_library(module.get("__name__")):
            return

        self.add(module.get(name) for name in names(code))
        for name in names(code) - self._mentioned:
            self._mentioned.add(name)
            self.add(self._unmentioned.pop(name, ()))

    def _add_attributes(self, attributes: Mapping[str, object]) -> None:
        for name, value in attributes.items():
            if name in self._mentioned:
                self.add([value])
            else:
                self._unmentioned[name].append(value)

    def run(self) -> bool:
        for _ in range(MAX_OBJECTS):
            if not self._queue:
                break
            if self._visit(self._queue.popleft()):
                return True
        return any(id(value) in self._targets for value in self._queue)

    def _visit(self, value: Any) -> bool:
        """Report whether value is a target, or else queue what it leads to."""
        if id(value) in self._targets:
            return True

        kind = type(value)  # isinstance would ask a proxy for its class
        if issubclass(kind, _OPAQUE):
            pass
        elif issubclass(kind, type):
            if not is_standard(value.__module__) and not is_library(value.__module__):
                self._add_attributes(vars(value).copy())
                self.add(value.__bases__)
        elif kind is FunctionType:
            self.add_code(value.__code__, value.__globals__)
            self.add([value.__closure__, value.__defaults__, value.__kwdefaults__])
        elif kind is contextvars.ContextVar:
            with contextlib.suppress(LookupError):
                self.add([value.get()])
        elif kind is ModuleType and is_standard(vars(value).get("__name__")):
            pass
        elif is_library(kind.__module__):
            parts = [*gc.get_referents(value), *(_attributes(value) or {}).values()]
            return any(id(part) in self._targets for part in parts)
        elif issubclass(kind, _CONTAINERS) or (found := _attributes(value)) is None:
            self.add(gc.get_referents(value))
        else:
            self._add_attributes(found)
            self.add([kind])
        return False


def from_task(task: asyncio.Task[Any], targets: Iterable[object]) -> bool:
    """Report whether a task that is not running has one of the targets."""
    search = _Search(targets)
    search.add([task.get_coro()])
    return search.run()


def from_frames(frames: Iterable[FrameType], targets: Iterable[object]) -> bool:
    """Report whether the frames of a thread have one of the targets."""
    search = _Search(targets)
    for frame in frames:
        search.add_code(frame.f_code, frame.f_globals)
        search.add(list(frame.f_locals.values()))
    return search.run()
