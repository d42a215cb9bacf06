"""Finds out whether running code has a connection within its reach.

The search starts at the variables of a coroutine or a frame, and goes breadth first. It
follows every item of a container, but only those attributes and globals whose names
occur in code that it has met. So a task that runs ``self.notify()`` does not have
``self.db``, unless ``notify``, or something that it calls, mentions ``db``. The keys of a
dictionary in an attribute, such as a request's state, count as attributes too. Names in
other installed packages open neither globals nor the attributes of the program's own
objects, because an HTTP client's ``connection`` is not the program's. For the same reason,
a method's ``self.db`` opens that attribute only in instances of its own class.

It reads no code of the standard library, which leads to everything, or of a database
library, whose pools know all their connections. An object of the latter, such as a
cursor, counts if it refers to the connection directly.

So it can miss a connection that is found by a computed name or key, through a module that
is not loaded yet, or is further away than MAX_OBJECTS. After a failure, that would commit
a part of the failed block, so in doubt it says yes (Caution). The search changes nothing,
and evaluates no ordinary property.
"""

import asyncio
import collections
import contextlib
import contextvars
import dis
import enum
import functools
import gc
import importlib.util
import itertools
import os
import sys
import threading
from collections.abc import Iterable, Mapping
from importlib.machinery import PathFinder
from types import (
    CodeType,
    FrameType,
    FunctionType,
    LazyImportType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any

# This keeps a search within about ten milliseconds. After a failure, it gets ten times more.
MAX_OBJECTS = 2000

_STANDARD_FOLDER = os.path.dirname(dis.__file__)
_LIBRARIES = {
    *("asyncpg", "django", "fencelock", "psycopg", "psycopg2", "psycopg_pool"),
    *("pymysql", "sqlalchemy", "sqlite3"),
}
# These belong to other work than the one that refers to them.
_OPAQUE = (
    *(asyncio.Future, asyncio.AbstractEventLoop, asyncio.Handle),
    *(contextvars.Context, threading.local, FrameType),
)
# What these refer to is not among their attributes, even if they have some.
_CONTAINERS = (
    *(dict, frozendict, list, tuple, set),
    *(functools.partial, classmethod, staticmethod),
)
# Code calls these methods without naming them.
_IMPLICIT = {
    *("__call__", "__getattr__", "__getitem__", "__await__", "__iter__", "__aiter__"),
    *("__enter__", "__exit__", "__aenter__", "__aexit__"),
}
# With these, code finds what it does not name.
_COMPUTING = {
    *("getattr", "vars", "globals", "eval", "__dict__"),
    *("attrgetter", "methodcaller"),
}
# With these, code loads a module that it does not name.
_IMPORTING = {"import_module", "__import__"}

# Whose code has mentioned a name. For ``self.name``, it is _A_METHOD and its class's name.
_ANYBODY, _PROGRAM, _A_METHOD = "<anybody>", "<program>", "<a method>"


class Caution(enum.Enum):
    """How far a search trusts names. Above LOW, one that cannot finish says yes."""

    LOW = enum.auto()  # it trusts them
    MEDIUM = enum.auto()  # the program may compute its own names and keys
    HIGH = enum.auto()  # it follows every attribute


def _package(module: object) -> str:
    return str(module).partition(".")[0]


def is_standard(module: object) -> bool:
    """Report whether the module of this name is, or would be, the standard library's.

    The name alone does not tell: a program's own ``sched.py`` hides the standard one.
    """
    package = _package(module)
    if package not in sys.stdlib_module_names:
        return False
    if package in sys.modules:
        spec = (_attributes(sys.modules[package]) or {}).get("__spec__")
    else:
        spec = PathFinder.find_spec(package)  # it asks nothing in sys.meta_path
    origin = str(getattr(spec, "origin", None))
    return origin.startswith(_STANDARD_FOLDER) or not origin.endswith((".py", ".pyc"))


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


@functools.lru_cache(maxsize=1024)
def _names_on_self(code: CodeType) -> frozenset[str]:
    """Return the names that a method mentions only as attributes of ``self``."""
    owner = code.co_qualname.rpartition(".")[0]
    if not owner or owner.endswith("<locals>"):
        return frozenset()

    on_self, others = set[str](), set[str]()
    for before, step in itertools.pairwise(dis.get_instructions(code)):
        if step.opcode in dis.hasname:
            loaded = before.argrepr.rpartition(" ")[2]  # one step can load two
            is_self = loaded == "self" and before.opname.startswith("LOAD_")
            (on_self if is_self and not step.is_jump_target else others).add(
                step.argval
            )
    inner = [names(each) for each in code.co_consts if isinstance(each, CodeType)]
    return frozenset(on_self.difference(others, _keys(code), *inner))


@functools.lru_cache(maxsize=1024)
def _imports(code: CodeType) -> frozenset[str]:
    """Return what the statements in code import, as in ``a.b`` or ``..a.b``."""
    paths = set[str]()
    if dis.opmap["IMPORT_NAME"] in code.co_code[::2]:  # to disassemble is slow
        steps = [
            each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"
        ]
        for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
            if step.opname == "IMPORT_NAME":
                module = "." * level.argval + step.argval
                prefix = module + "." if step.argval else module
                paths.update(
                    [prefix + each for each in members.argval or ()] or [module]
                )
    inner = [_imports(each) for each in code.co_consts if isinstance(each, CodeType)]
    return frozenset(paths.union(*inner))


def _attributes(value: object) -> dict[str, Any] | None:
    # A lazy proxy would load its object in its own __getattribute__.
    with contextlib.suppress(Exception):
        return dict(object.__getattribute__(value, "__dict__"))
    return None


class Search:
    """A search for targets, from a block in the package home.

    Until it says yes, it can go on from further tasks, and skips what it has seen.
    """

    def __init__(
        self, targets: Iterable[object], home: object, caution: Caution
    ) -> None:
        self._home = _package(home)
        self._caution = caution
        self._limit = MAX_OBJECTS * (1 if caution is Caution.LOW else 10)
        self._context = contextvars.copy_context()
        self._variables: list[contextvars.ContextVar[object]] = []
        self._targets = {id(each): each for each in targets}
        self._seen: dict[int, object] = {}  # it keeps the objects, and so their IDs
        self._queue = collections.deque[object]()
        self._keyed: set[int] = set()  # the IDs of attributes' values
        self._computes = False  # whether the program may use any of its attributes
        self._is_incomplete = False  # whether it has left out items, or a module

        # A key is a name, and whose code has mentioned it, or must.
        self._mentioned: set[tuple[str, str]] = set()
        self._unmentioned = collections.defaultdict[tuple[str, str], list[object]](list)
        self._mention(_IMPLICIT, [_ANYBODY, _PROGRAM])

    def from_task(self, task: asyncio.Task[Any]) -> bool:
        """Report whether a task has one of the targets."""
        self._context = task.get_context()
        self._add([task.get_coro(), *map(self._context.get, self._variables)])
        return self._run()

    def from_frames(self, frames: Iterable[FrameType]) -> bool:
        """Report whether the frames of a thread have one of the targets."""
        for frame in frames:
            self._add_code(frame.f_code, frame.f_globals)
            self._add(list(frame.f_locals.values()))
        return self._run()

    def _is_own(self, module: object) -> bool:
        """Report whether a module is the program's, and not another installed package."""
        if is_standard(module):
            return False
        attributes = _attributes(sys.modules.get(str(module))) or {}
        installed = "-packages" in str(attributes.get("__file__"))
        return not installed or _package(module) in (self._home, "__main__")

    def _add(self, values: Iterable[object]) -> None:
        # What the garbage collector does not track refers to nothing of interest.
        for count, value in enumerate(filter(gc.is_tracked, values)):
            if count == self._limit:
                self._is_incomplete = True
                break
            if id(value) not in self._seen:
                self._seen[id(value)] = value
                self._queue.append(value)

    def _add_code(self, code: CodeType, variables: Mapping[str, object]) -> None:
        module = variables.get("__name__")
        if is_standard(module) or is_library(module):
            return

        mentioned = names(code) | _keys(code)
        own = self._is_own(module)
        self._is_incomplete |= own and not mentioned.isdisjoint(_IMPORTING)
        if own and self._caution is Caution.MEDIUM and mentioned & _COMPUTING:
            self._open_the_program()

        if own or self._caution is Caution.HIGH:
            self._add(
                map(
                    variables.get,
                    mentioned if self._caution is Caution.HIGH else names(code),
                )
            )
            package = str(variables.get("__package__") or "")
            for path in _imports(code):
                with contextlib.suppress(ImportError):  # the statement would fail too
                    loaded = self._add_import(
                        importlib.util.resolve_name(path, package)
                    )
                    self._is_incomplete |= own and not loaded
        self._mention(mentioned, [_ANYBODY])
        if own:
            on_self = _names_on_self(code)
            self._mention(mentioned - on_self, [_PROGRAM])
            self._mention(on_self, [code.co_qualname.rpartition(".")[0], _A_METHOD])

    def _add_import(self, path: str) -> bool:
        """Queue what an import would yield. Report false if that needs a module to run.

        The module could lead anywhere, and even to look for it would run import hooks.
        """
        parent, _, name = path.rpartition(".")
        siblings = _attributes(sys.modules.get(parent)) or {}
        self._add(
            [
                sys.modules.get(_package(path)),  # import a.b
                sys.modules.get(path),  # import a.b as c
                siblings.get(name),  # from a import b
            ]
        )
        return path in sys.modules or name in siblings or is_standard(path)

    def _open_the_program(self) -> None:
        self._computes = True
        for key in [key for key in self._unmentioned if key[1] == _PROGRAM]:
            self._add(self._unmentioned.pop(key))

    def _mention(self, mentioned: Iterable[str], by: list[str]) -> None:
        for key in itertools.product(mentioned, by):
            self._mentioned.add(key)
            self._add(self._unmentioned.pop(key, ()))

    def _add_attributes(self, attributes: Mapping[Any, object], by: list[str]) -> None:
        """Queue the attributes as soon as the code of one of by mentions them."""
        if self._caution is Caution.HIGH or (self._computes and _PROGRAM in by):
            self._add(attributes.values())
            return

        self._is_incomplete |= len(attributes) > self._limit
        for name, value in itertools.islice(attributes.items(), self._limit):
            if self._caution is Caution.LOW or _ANYBODY in by:
                self._keyed.add(id(value))
            keys = [(name, each) for each in by]
            if type(name) is not str or not self._mentioned.isdisjoint(keys):
                self._add([value])
            else:
                for key in keys:
                    self._unmentioned[key].append(value)

    def _run(self) -> bool:
        for _ in range(self._limit):
            if not self._queue:
                break
            if self._visit(self._queue.popleft()):
                return True
        if self._caution is not Caution.LOW and (self._queue or self._is_incomplete):
            return True
        return any(id(value) in self._targets for value in self._queue)

    def _visit(self, value: Any) -> bool:
        """Report whether value is a target, or else queue what it leads to."""
        if id(value) in self._targets:
            return True

        kind = type(value)  # isinstance would ask a proxy for its class
        if issubclass(kind, _OPAQUE):
            if (
                self._caution is Caution.HIGH
                and kind is asyncio.Future
                and value.done()
            ):
                self._add(gc.get_referents(value))  # result() would hide an error
        elif issubclass(kind, type):
            if not is_standard(value.__module__) and not is_library(value.__module__):
                own = self._is_own(value.__module__)
                by = [_PROGRAM, _A_METHOD] if own else [_ANYBODY]
                self._add_attributes(vars(value).copy(), by)
                self._add(value.__bases__)
        elif kind is FunctionType:
            self._add_code(value.__code__, value.__globals__)
            self._add([value.__closure__, value.__defaults__, value.__kwdefaults__])
        elif kind is contextvars.ContextVar:
            self._variables.append(value)
            with contextlib.suppress(LookupError):
                self._add([self._context.copy().run(value.get)])
        elif kind is LazyImportType:
            path = repr(value).split("'")[1]  # only its repr has the name
            self._is_incomplete |= not self._add_import(path)
        elif kind is ModuleType and is_standard(vars(value).get("__name__")):
            pass
        elif is_library(kind.__module__):
            parts = [*gc.get_referents(value), *(_attributes(value) or {}).values()]
            return any(id(part) in self._targets for part in parts)
        elif kind is dict and id(value) in self._keyed:
            self._add_attributes(value.copy(), [_ANYBODY])
        elif issubclass(kind, _CONTAINERS) or (found := _attributes(value)) is None:
            self._add(gc.get_referents(value))
        else:
            classes = [each.__qualname__ for each in kind.__mro__]
            own = self._is_own(
                found.get("__name__") if kind is ModuleType else kind.__module__
            )
            own = own or kind is SimpleNamespace
            self._add_attributes(found, [_PROGRAM, *classes] if own else [_ANYBODY])
            self._add([kind])
        return False
