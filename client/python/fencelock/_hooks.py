"""Shows each library's statements to _scopes.admit, from its first fence on.

Django and SQLAlchemy are hooked as a whole. A plain connection gets a subclass of its
class, which it keeps. The classes of psycopg2 and sqlite3 do not allow that, so their
statements are not seen.
"""

import contextlib
import functools
import importlib
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from . import _transactions
from ._scopes import admit

Method = Callable[..., Any]


@contextlib.contextmanager
def _running(source: object, connection: object, sql: object) -> Iterator[None]:
    transaction = admit(source, connection, sql)
    try:
        yield
    except Exception as error:
        if transaction:
            transaction.observe_error(error)
        raise
    if transaction:
        transaction.observe_success()


@functools.cache
def django() -> None:
    # The public execute_wrappers would miss the connections of other threads.
    cursors = importlib.import_module("django.db.backends.utils").CursorWrapper
    real = cursors._execute_with_wrappers

    def execute(cursor: Any, sql: str, *arguments: Any, **options: Any) -> Any:
        with _running(_transactions.Django, cursor.db.connection, sql):
            return real(cursor, sql, *arguments, **options)

    cursors._execute_with_wrappers = execute


@functools.cache
def alchemy() -> None:
    running = weakref.WeakKeyDictionary[Any, Any]()  # for each connection

    def show(connection: Any, sql: str) -> None:
        running.pop(connection, None)
        if not connection.closed and not connection.invalidated:
            raw = connection.connection.driver_connection
            if transaction := admit(_transactions.Alchemy, raw, sql):
                running[connection] = transaction

    def execute(connection: Any, cursor: object, sql: str, *_: object) -> None:
        show(connection, sql)

    def fail(context: Any) -> None:
        if context.connection and (transaction := running.get(context.connection)):
            transaction.observe_error(context.original_exception)

    package = importlib.import_module("sqlalchemy")
    real_commit = package.engine.Connection._commit_impl

    def commit(connection: Any, *arguments: Any, **options: Any) -> None:
        real_commit(connection, *arguments, **options)
        if transaction := running.get(connection):
            transaction.observe_success()

    # A connection has an event before its commit, but none after it.
    package.engine.Connection._commit_impl = commit
    listen = functools.partial(package.event.listen, package.engine.Engine)
    listen("before_cursor_execute", execute)
    listen("commit", lambda connection: show(connection, "COMMIT"))
    listen("handle_error", fail)


def _psycopg_methods(base: Any) -> dict[str, Method]:
    # Only here is the connection's mutex held. A check in execute could be overtaken by
    # a rollback that already waits for the mutex.
    def wait(self: Any, steps: Any, *arguments: Any, **options: Any) -> Any:
        given = steps.gi_frame.f_locals if getattr(steps, "gi_frame", None) else {}
        if sql := given.get("query") or given.get("statement"):
            admit(self, self, sql.as_string(self) if hasattr(sql, "as_string") else sql)
        return base.wait(self, steps, *arguments, **options)

    def _exec_command(self: Any, sql: Any, *arguments: Any, **options: Any) -> Any:
        text = sql.as_string(self) if hasattr(sql, "as_string") else sql
        with _running(None, self, text):  # psycopg's own, such as COMMIT
            return (yield from base._exec_command(self, sql, *arguments, **options))

    return {"wait": wait, "_exec_command": _exec_command}


def _asyncpg_methods(base: Any) -> dict[str, Method]:
    def hook(name: str) -> Method:
        async def method(self: Any, *arguments: Any, **options: Any) -> Any:
            sql = [*arguments, options.get("query", name)][0]
            with _running(self, self, "COPY" if name.startswith("copy") else sql):
                return await getattr(base, name)(self, *arguments, **options)

        return method

    names = "execute executemany fetch fetchmany fetchrow fetchval prepare"
    names += " copy_to_table copy_records_to_table"
    return {name: hook(name) for name in names.split() if hasattr(base, name)}


def _mysql_methods(base: Any) -> dict[str, Method]:
    def hook(name: str, sql: str | None) -> Method:
        def method(self: Any, *arguments: Any, **options: Any) -> Any:
            with _running(self, self, sql or arguments[0]):
                return getattr(base, name)(self, *arguments, **options)

        return method

    statements = dict(query=None, begin="BEGIN", commit="COMMIT", rollback="ROLLBACK")
    return {name: hook(name, sql) for name, sql in statements.items()}


@functools.cache
def _subclass(base: type, methods: Callable[[Any], dict[str, Method]]) -> type:
    members = {"__slots__": (), "__module__": base.__module__, "_fencelock": True}
    return type(base)(base.__name__, (base,), {**members, **methods(base)})


def _hook(
    methods: Callable[[Any], dict[str, Method]], transaction: _transactions.Transaction
) -> None:
    connection = transaction.source = _transactions.unwrap(transaction.connection)
    if not hasattr(type(connection), "_fencelock"):
        base: Any = type(connection)
        connection.__class__ = _subclass(base, methods)


psycopg = functools.partial(_hook, _psycopg_methods)
asyncpg = functools.partial(_hook, _asyncpg_methods)
mysql = functools.partial(_hook, _mysql_methods)
