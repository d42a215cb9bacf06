"""Finds out whether running code has a connection within its reach.

The search starts at the variables of a coroutine or a frame, and goes breadth first. It
follows every item of a container, but only those attributes and globals whose names
occur in code that it has met. So a task that runs ``self.notify()`` does not have
``self.db``, unless ``notify``, or something that it calls, mentions ``db``. The keys of a
dictionary in an attribute, such as a request's state, count as attributes too. Names in
other installed packages open neither globals nor the attributes of the program's own
objects, because an HTTP client's ``connection`` is not the program's.

It reads no code of the standard library, which leads to everything, or of a database
library, whose pools know all their connections. An object of the latter, such as a
cursor, counts if it refers to the connection directly.

It misses a connection that is found by a computed name or key, is handed over later, or is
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


@functools.lru_cache(maxsize=1024)
def _keys(code: CodeType) -> frozenset[str]:
    return frozenset(each for each in code.co_consts if type(each) is str)


def _attributes(value: object) -> dict[str, Any] | None:
    # A lazy proxy would load its object in its own __getattribute__.
    with contextlib.suppress(Exception):
        return dict(object.__getattribute__(value, "__dict__"))
    return None


class _Search:
    def __init__(self, targets: Iterable[object], home: object) -> None:
        self._home = _package(home)
        self._targets = {id(each): each for each in targets}
        self._seen: dict[int, object] = {}  # it keeps the objects, and so their IDs
        self._queue = collections.deque[object]()
        self._keyed: set[int] = set()  # the IDs of attributes' values

        # The second part of a key says whether the program's own code must mention it.
        self._mentioned: set[tuple[str, bool]] = set()
        self._unmentioned = collections.defaultdict[tuple[str, bool], list[object]](
            list
        )
        self._mention(_IMPLICIT, own=True)

    def _is_own(self, module: object) -> bool:
        """Report whether a module is the program's, and not another installed package."""
        attributes = _attributes(sys.modules.get(str(module))) or {}
        installed = "-packages" in str(attributes.get("__file__"))
        return not installed or _package(module) == self._home

    def add(self, values: Iterable[object]) -> None:
        for value in itertools.islice(values, MAX_OBJECTS):
            # What the garbage collector does not track refers to nothing of interest.
            if gc.is_tracked(value) and id(value) not in self._seen:
                self._seen[id(value)] = value
                self._queue.append(value)

    def add_code(self, code: CodeType, variables: Mapping[str, object]) -> None:
        module = variables.get("__name__")
        if not is_standard(module) and not is_library(module):
            if own := self._is_own(module):
                self.add(variables.get(name) for name in names(code))
            self._mention(names(code) | _keys(code), own)

    def _mention(self, mentioned: Iterable[str], own: bool) -> None:
        for key in itertools.product(mentioned, {False, own}):
            self._mentioned.add(key)
            self.add(self._unmentioned.pop(key, ()))

    def _add_attributes(self, attributes: Mapping[Any, object], own: bool) -> None:
        for name, value in itertools.islice(attributes.items(), MAX_OBJECTS):
            self._keyed.add(id(value))
            if type(name) is not str or (name, own) in self._mentioned:
                self.add([value])
            else:
                self._unmentioned[name, own].append(value)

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
                self._add_attributes(vars(value).copy(), self._is_own(value.__module__))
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
        elif kind is dict and id(value) in self._keyed:
            self._add_attributes(value.copy(), own=False)
        elif issubclass(kind, _CONTAINERS) or (found := _attributes(value)) is None:
            self.add(gc.get_referents(value))
        else:
            self._add_attributes(found, self._is_own(kind.__module__))
            self.add([kind])
        return False


def from_task(task: asyncio.Task[Any], targets: Iterable[object], home: object) -> bool:
    """Report whether a task has one of the targets. home names the block's module."""
    search = _Search(targets, home)
    search.add([task.get_coro()])
    return search.run()


def from_frames(
    frames: Iterable[FrameType], targets: Iterable[object], home: object
) -> bool:
    """Report whether the frames of a thread have one of the targets."""
    search = _Search(targets, home)
    for frame in frames:
        search.add_code(frame.f_code, frame.f_globals)
        search.add(list(frame.f_locals.values()))
    return search.run()
