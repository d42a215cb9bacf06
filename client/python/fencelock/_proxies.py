"""The stand-ins for a library's objects, whose methods go through a loan (_loan).

A proxy forwards everything but a commit, and must pass for its target
where libraries check types:

* ``isinstance`` accepts it, because it forwards ``__class__``.
* asyncpg and ``sqlalchemy.inspect`` look at ``type`` instead, so the proxies of their
  connections are also subclasses.
* psycopg2 quotes names in C, which takes only a real connection or cursor. So its cursors
  are no proxies, but real ones of a subclass.

Only the library itself uses private attributes, when the program has passed it a proxy.
Their values are lent too, but private methods go around the loan: they are steps of a call
that it has admitted already.
"""

import functools
import inspect
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from types import AsyncGeneratorType, BuiltinMethodType, GeneratorType, MethodType
from typing import TYPE_CHECKING, Any, NoReturn

from ._drivers import (
    CONNECTION_CLASSES,
    imported,
    is_connection,
    is_instance,
    is_subclass,
)
from ._errors import FenceError

if TYPE_CHECKING:
    from ._loan import Loan

_PSYCOPG2_CURSOR = "psycopg2.extensions.cursor"

# These can hold something in the database, so the loan closes them at its end.
_CLOSED_CURSORS = (
    "psycopg.AsyncServerCursor",
    "psycopg.ServerCursor",
    _PSYCOPG2_CURSOR,
    "pymysql.cursors.Cursor",
    "sqlalchemy.ext.asyncio.AsyncMappingResult",
    "sqlalchemy.ext.asyncio.AsyncResult",
    "sqlalchemy.ext.asyncio.AsyncScalarResult",
    "sqlite3.Blob",
    "sqlite3.Cursor",
)
_CURSORS = (
    *_CLOSED_CURSORS,
    "psycopg.AsyncCursor",  # closing it would reset its rowcount
    "psycopg.Cursor",
)

# Through these, too, a block can send statements later.
_OTHER_SENDERS = (
    "asyncpg.cursor.BaseCursor",
    "asyncpg.cursor.CursorFactory",
    "asyncpg.pool.PoolConnectionProxy",
    "asyncpg.prepared_stmt.PreparedStatement",
    "asyncpg.transaction.Transaction",
    "psycopg.AsyncCopy",
    "psycopg.AsyncPipeline",
    "psycopg.Copy",
    "psycopg.Pipeline",
    "psycopg2.extensions.lobject",
    "sqlalchemy.PoolProxiedConnection",
    "sqlalchemy.Transaction",
    "sqlalchemy.engine.AdaptedConnection",
    "sqlalchemy.ext.asyncio.base.StartableContext",
    "sqlalchemy.orm.Query",
    "sqlalchemy.orm.SessionTransaction",
)

# What a method returns if it does its work later.
_LAZY = GeneratorType, AsyncGeneratorType, ContextDecorator, AsyncContextDecorator

# SQLAlchemy's methods that return a result.
_EXECUTING = "execute", "exec_driver_sql", "scalars"

# The end of a with statement commits these.
_COMMITTING_IN_WITH = "psycopg2.extensions.connection", "sqlite3.Connection"

_CHECKED_BY_TYPE = (
    "asyncpg.Connection",
    "asyncpg.pool.PoolConnectionProxy",
    "sqlalchemy.Connection",
)

# Python looks special methods up in the class, so a proxy's class has its target's.
_SPECIAL = "__iter__ __next__ __aiter__ __anext__ __call__ __contains__".split()
_SPECIAL += "__len__ __getitem__ __setitem__".split()

_PSYCOPG2_METHODS = "execute executemany callproc copy_from copy_to copy_expert".split()
_PSYCOPG2_METHODS += "fetchone fetchmany fetchall scroll __next__".split()


@functools.lru_cache(maxsize=256)
def _can_send(kind: type) -> bool:
    paths = *CONNECTION_CLASSES, *_CURSORS, *_OTHER_SENDERS
    return issubclass(kind, _LAZY) or is_subclass(kind, *paths)


@functools.lru_cache(maxsize=256)
def _may_stream(kind: type) -> bool:
    return is_subclass(kind, "sqlalchemy.Connection", "sqlalchemy.orm.Session")


def is_proxy(value: object) -> bool:
    return issubclass(type(value), _Proxy)


def is_needed(value: Any) -> bool:
    """Report whether value can send statements without going through a loan."""
    # Unlike type, __class__ sees through a tracing proxy.
    return _can_send(value.__class__) and not issubclass(type(value), _Lent)


def new(loan: Loan, target: Any) -> object:
    proxy: _Proxy = object.__new__(_proxy_class(target.__class__))
    object.__setattr__(proxy, "_lent_from", loan)
    object.__setattr__(proxy, "_lent_target", target)
    return proxy


def _target_of(lent: Any) -> Any:
    return lent._lent_target if is_proxy(lent) else lent


def close_if_generator(lent: object) -> object:
    target = _target_of(lent)
    if isinstance(target, AsyncGeneratorType):
        return target.aclose()
    return target.close() if isinstance(target, GeneratorType) else None


def close_if_cursor(lent: object) -> object:
    target = _target_of(lent)
    return target.close() if is_instance(target, *_CLOSED_CURSORS) else None


# Reads an attribute of the proxy itself, and is quicker than a dot.
_own = object.__getattribute__


class _Lent:
    """An object whose methods go through a loan."""

    _lent_from: Loan


class _Proxy(_Lent):
    _lent_target: Any

    def __getattribute__(self, name: str) -> Any:
        if name in _OWN:
            return _own(self, name)

        loan, target = _own(self, "_lent_from"), _own(self, "_lent_target")
        value = getattr(target, name)
        if not isinstance(value, (BuiltinMethodType, MethodType)):
            return loan.lend(value)

        if name.startswith("_"):
            return value
        if name in ("commit", "executescript") and _would_commit(target, name):
            return functools.partial(loan.call, _refuse_commit)
        if name in _EXECUTING and _may_stream(target.__class__):
            return functools.partial(loan.call, _execute, loan, target, value)
        if name in ("close", "aclose"):
            return functools.partial(_close, loan, name, value)
        if name == "cursor":
            return functools.partial(_open_cursor, loan, value)
        return functools.partial(loan.call, value)

    def __setattr__(self, name: str, value: object) -> None:
        self._lent_from.call(self._lent_target.__setattr__, name, value)

    def __repr__(self) -> str:
        return repr(self._lent_target)

    def __str__(self) -> str:
        return str(self._lent_target)


async def _nothing() -> None:
    pass


def _close(
    loan: Loan, name: str, close: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Close an object, unless the loan's end has done that."""
    if not loan.ended:
        return loan.call(close, *args, **kwargs)
    is_awaited = name == "aclose" or inspect.iscoroutinefunction(close)
    return _nothing() if is_awaited else None


def _would_commit(target: Any, method: str) -> bool:
    if method == "commit":  # the object of a savepoint has that method too
        return is_connection(target)
    connection = getattr(target, "connection", target)  # of sqlite3
    return connection.autocommit is not True


def _refuse_commit(*args: object, **kwargs: object) -> NoReturn:
    raise FenceError(
        "only the end of its block commits a fenced transaction: inside, do not use"
        " commit(), 'with db:' or sqlite3's executescript()"
    )


def _execute(
    loan: Loan, owner: object, execute: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Return SQLAlchemy's result. It outlasts the block, unless it is a stream."""
    result = execute(*args, **kwargs)

    options: dict[str, object] = {}
    statement = args[0] if args else kwargs.get("statement")
    for source in getattr(owner, "bind", None), owner, statement:  # the last one counts
        options |= getattr(source, "get_execution_options", dict)()
    options |= kwargs.get("execution_options") or {}

    if options.get("stream_results") or options.get("yield_per"):
        loan.note_stream(result)
    return result


def _enter(proxy: _Proxy) -> Any:
    loan, target = proxy._lent_from, proxy._lent_target

    def enter() -> object:
        value = target.__enter__()
        if not is_instance(target, *_CURSORS):
            loan.note_entered(target.__exit__)
        return value

    return loan.call(enter)


def _enter_async(proxy: _Proxy) -> Any:
    loan, target = proxy._lent_from, proxy._lent_target

    async def enter() -> object:
        value = await target.__aenter__()
        if not is_instance(target, *_CURSORS):
            loan.note_entered(target.__aexit__)
        return value

    return loan.wait_for(enter())


def _leave(proxy: _Proxy, exit: Callable[..., Any], *error: object) -> Any:
    """End a with statement. If the loan's end has undone its work, that is an error."""
    loan = proxy._lent_from
    if loan.ended and (error[0] or is_instance(proxy, *_CURSORS)):
        return None

    def leave() -> object:
        loan.note_left(exit)
        return exit(*error)

    return loan.call(leave)


def _exit(proxy: _Proxy, *error: object) -> Any:
    return _leave(proxy, proxy._lent_target.__exit__, *error)


def _exit_async(proxy: _Proxy, *error: object) -> Any:
    return _leave(proxy, proxy._lent_target.__aexit__, *error) or _nothing()


def _await(proxy: _Proxy) -> Any:
    return proxy._lent_from.wait_for(proxy._lent_target).__await__()


def _forwarding(name: str) -> Callable[..., Any]:
    def forward(proxy: _Proxy, /, *args: Any, **kwargs: Any) -> Any:
        method = getattr(_own(proxy, "_lent_target"), name)
        return _own(proxy, "_lent_from").call(method, *args, **kwargs)

    return forward


_METHODS: dict[str, Callable[..., Any]] = {
    **{name: _forwarding(name) for name in _SPECIAL},
    "__enter__": _enter,
    "__exit__": _exit,
    "__aenter__": _enter_async,
    "__aexit__": _exit_async,
    "__await__": _await,
}
_OWN = {"_lent_from", "_lent_target", *_METHODS}


@functools.lru_cache(maxsize=256)
def _proxy_class(kind: type) -> type[_Proxy]:
    methods = {name: _METHODS[name] for name in _METHODS.keys() & dir(kind)}
    if is_subclass(kind, *_COMMITTING_IN_WITH):
        methods["__enter__"] = _refuse_commit
    if not is_subclass(kind, *_CHECKED_BY_TYPE):
        return type(kind.__name__, (_Proxy,), methods)

    methods["__del__"] = lambda proxy: None  # asyncpg's would close the connection
    return type(kind.__name__, (_Proxy, kind), methods)


def _open_cursor(
    loan: Loan, cursor: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Return a new cursor. If it is psycopg2's, return one like it of a subclass."""
    proxy = loan.call(cursor, *args, **kwargs)
    if not is_proxy(proxy) or not is_subclass(
        type(proxy._lent_target), _PSYCOPG2_CURSOR
    ):
        return proxy

    model = proxy._lent_target
    kind = _psycopg2_class(model.__class__)
    # A connection's own method, as of RealDictConnection, may take other arguments.
    plain = imported("psycopg2.extensions.connection").cursor
    real = plain(model.connection, model.name, kind, model.withhold, model.scrollable)
    real._lent_from = loan
    return loan.adopt(real)


@functools.lru_cache(maxsize=256)
def _psycopg2_class(kind: Any) -> type:
    def guard(method: Callable[..., Any]) -> Callable[..., Any]:
        def guarded(cursor: _Lent, /, *args: Any, **kwargs: Any) -> Any:
            return cursor._lent_from.call(method, cursor, *args, **kwargs)

        return guarded

    def connection(cursor: _Lent) -> Any:
        return cursor._lent_from.lend(kind.connection.__get__(cursor))

    members: dict[str, object] = {
        name: guard(getattr(kind, name)) for name in _PSYCOPG2_METHODS
    }
    members["connection"] = property(connection)
    return type(kind.__name__, (kind, _Lent), members)
