"""The connections that can be fenced. Any other object is refused.

They are recognized by the names of their classes, so no driver is imported. Subclasses
work, and so do tracing proxies, which report the class of what they wrap.
"""

import abc
import contextlib
import functools
import importlib
import itertools
import re
from collections.abc import Callable
from typing import Any, cast

from . import _hooks, _sql, _transactions
from ._errors import FenceError, UncertainError
from ._scopes import NOT_AWAITED
from ._sql import Call, Dialect, Statement
from ._transactions import Transaction

_DIALECTS: dict[str, Dialect] = {
    "postgresql": "postgresql",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
}


def _dialect(name: str) -> Dialect:
    if name not in _DIALECTS:
        raise FenceError(
            f"there is no fence for {name}: use PostgreSQL, MySQL or SQLite"
        )
    return _DIALECTS[name]


def _substitute(sql: str, placeholder: str) -> str:
    """Replace each %s by a placeholder, in which {} stands for its number."""
    numbers = itertools.count(1)
    return re.sub("%s", lambda _: placeholder.format(next(numbers)), sql)


class Driver(abc.ABC):
    """A synchronous connection."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def underlying(self) -> Any:
        """Return the driver's own connection, below any framework."""
        return self.connection

    @abc.abstractmethod
    def run(self, call: Call) -> None:
        ...

    @abc.abstractmethod
    def mark(self) -> Transaction:
        """Mark and return the current transaction, which has passed a fence."""

    def refresh(self) -> None:
        """Forget what was loaded before the fence."""


class AsyncDriver(abc.ABC):
    """An asynchronous connection, with the methods of Driver."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    async def underlying(self) -> Any:
        return self.connection

    @abc.abstractmethod
    async def run(self, call: Call) -> None:
        ...

    @abc.abstractmethod
    async def mark(self) -> Transaction:
        ...

    async def refresh(self) -> None:
        pass

    def forbid_commit(self) -> Callable[[], None]:
        """Refuse commits until the result is called, if the driver has such a hook."""
        return lambda: None

    def disable(self) -> None:
        """Close a connection that has no such hook, without waiting for anything."""


class _DBAPI(Driver):
    dialect: Dialect

    def run(self, call: Call) -> None:
        for statement in call.statements(self.dialect):
            call.note(statement, self.execute(statement))
        if self.autocommits():
            raise _sql.no_transaction(call.step)

    def execute(self, statement: Statement) -> object:
        """Run a statement, and return its rows."""
        with contextlib.closing(self.connection.cursor()) as cursor:
            cursor.execute(statement.sql, statement.parameters)
            return cursor.fetchall() if cursor.description else None

    def autocommits(self) -> bool:
        """Report whether the last statement is known to have been committed."""
        return False  # the database reports it


class _Psycopg(_DBAPI):
    dialect: Dialect = "postgresql"

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        factory = connection.cursor_factory
        if getattr(connection, "async_", False) or "psycopg.AsyncCursor" in _names(
            factory
        ):
            raise FenceError(
                "nobody would wait for the statements of this connection: use a"
                " synchronous one, or an AsyncConnection of psycopg 3"
            )

    def mark(self) -> Transaction:
        transaction = _transactions.PostgreSQL(self.connection)
        self.execute(Statement(transaction.MARK, (transaction.mark,)))
        transaction.confirm_mark()
        return transaction


class _Psycopg3(_Psycopg):
    def mark(self) -> Transaction:
        transaction = super().mark()
        _hooks.psycopg(transaction)
        return transaction

    def execute(self, statement: Statement) -> object:
        with self.connection.cursor(row_factory=_tuple_row) as cursor:
            # Behind PgBouncer, the next transaction may not find a prepared statement.
            cursor.execute(statement.sql, statement.parameters, prepare=False)
            return cursor.fetchall()  # in pipeline mode, only this reports an error


def _tuple_row(cursor: object) -> object:
    return tuple


class _MySQL(_DBAPI):
    dialect: Dialect = "mysql"

    def mark(self) -> Transaction:
        transaction = _transactions.current(self.connection)
        if not isinstance(transaction, _transactions.MySQL):
            transaction = _transactions.MySQL(self.connection)
        _hooks.mysql(transaction)
        self.execute(Statement(transaction.savepoint))
        return transaction


class _SQLite(_DBAPI):
    dialect: Dialect = "sqlite"

    def execute(self, statement: Statement) -> object:
        with contextlib.closing(self.connection.cursor()) as cursor:
            cursor.row_factory = None
            cursor.execute(_substitute(statement.sql, "?"), statement.parameters)
            return cursor.fetchall()

    def autocommits(self) -> bool:
        return not self.connection.in_transaction

    def mark(self) -> Transaction:
        transaction = _transactions.SQLite(self.connection)
        self.execute(Statement(transaction.savepoint))
        return transaction


class _Django(_DBAPI):
    def __init__(self, connection: Any) -> None:
        if not hasattr(connection, "vendor"):  # a cache has the same kind of proxy
            raise FenceError(
                "pass django.db.connection, or one of django.db.connections"
            )
        self.dialect = _dialect(connection.vendor)
        with connection.cursor() as cursor:
            super().__init__(cursor.db)  # connected, and not a proxy
        # With autocommit turned off, Django does not know where a transaction ends.
        if not (connection.in_atomic_block and connection.commit_on_exit):
            raise FenceError(
                "no transaction is open, so the fence would protect nothing: begin one"
                f" with transaction.atomic(using={connection.alias!r}), and leave"
                " Django's AUTOCOMMIT on"
            )

    def underlying(self) -> Any:
        return self.connection.connection

    def mark(self) -> Transaction:
        _hooks.django()
        return _transactions.Django(self.connection)

    def autocommits(self) -> bool:
        return (
            self.dialect == "sqlite" and not self.connection.connection.in_transaction
        )


class _AlchemyConnection(_DBAPI):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.dialect = _dialect(connection.dialect.name)

    def underlying(self) -> Any:
        return self.connection.connection.driver_connection

    def mark(self) -> Transaction:
        _hooks.alchemy()
        return _transactions.Alchemy(self.connection)

    def execute(self, statement: Statement) -> object:
        sql = _substitute(statement.sql, ":p{}")
        text = importlib.import_module("sqlalchemy").text(sql)
        named = {f"p{i}": value for i, value in enumerate(statement.parameters, 1)}
        try:
            result = self.connection.execute(text, named)
            return result.fetchall() if result.returns_rows else None
        except Exception:
            # The call has rolled back all savepoints. SQLAlchemy would roll back to
            # its own, and raise that failure instead of the fence's error.
            if self.dialect == "mysql" and self.connection.in_nested_transaction():
                self.connection.invalidate()
            raise

    def autocommits(self) -> bool:
        if not self.connection.in_transaction():  # SQLAlchemy 1 then commits each write
            return True
        return self.dialect == "sqlite" and not self.underlying().in_transaction


class _AlchemySession(Driver):
    def _default(self) -> _AlchemyConnection:
        """Return the connection of the default bind. Queries to others are refused."""
        try:
            return _AlchemyConnection(self.connection.connection())
        except importlib.import_module("sqlalchemy.exc").UnboundExecutionError as error:
            raise FenceError(
                "the session has no default among its binds: pass the connection that"
                " you write to, session.connection(bind_arguments={'mapper': Model}),"
                " before you load any object"
            ) from error

    def underlying(self) -> Any:
        return self._default().underlying()

    def mark(self) -> Transaction:
        return self._default().mark()

    def run(self, call: Call) -> None:
        session = self.connection
        if call.step == "leave":
            if session.get_transaction() is None:
                raise UncertainError(_sql.ENDED)
            session.flush()
        connection = self._default()
        if call.step != "advance":
            connection.run(call)
            return

        fenced = _transactions.current(connection.underlying())
        changed = session.deleted or any(map(session.is_modified, session.dirty))
        if changed and not (fenced and fenced.passed.issuperset(call.sequencers)):
            raise FenceError(
                "the session has changes from before the fence, which could overwrite"
                " the previous holder's: roll back, and call the fence first. If the"
                " changes do not need this lock, flush them before the fence"
            )
        connection.run(call)

    def refresh(self) -> None:
        self.connection.flush()  # or expiring would discard the caller's changes
        self.connection.expire_all()


class _AsyncAlchemy(AsyncDriver):
    async def underlying(self) -> Any:
        return await self.connection.run_sync(lambda s: synchronous(s).underlying())

    async def run(self, call: Call) -> None:
        await self.connection.run_sync(lambda s: synchronous(s).run(call))

    async def mark(self) -> Transaction:
        marked = await self.connection.run_sync(lambda s: synchronous(s).mark())
        return cast(Transaction, marked)

    async def refresh(self) -> None:
        await self.connection.run_sync(lambda s: synchronous(s).refresh())

    def forbid_commit(self) -> Callable[[], None]:
        def refuse_session(target: object) -> None:
            raise FenceError(NOT_AWAITED)

        def refuse_connection(target: object) -> None:
            _transactions.refuse_commit(target, NOT_AWAITED)

        if hasattr(self.connection, "sync_session"):
            hook = self.connection.sync_session, "before_commit", refuse_session
        else:
            hook = self.connection.sync_connection, "commit", refuse_connection
        event = importlib.import_module("sqlalchemy.event")
        event.listen(*hook)
        return functools.partial(event.remove, *hook)


class _AsyncPsycopg(AsyncDriver):
    async def run(self, call: Call) -> None:
        async with self.connection.cursor(row_factory=_tuple_row) as cursor:
            for statement in call.statements("postgresql"):
                await cursor.execute(statement.sql, statement.parameters, prepare=False)
                call.note(statement, await cursor.fetchall())

    async def mark(self) -> Transaction:
        transaction = _transactions.AsyncPostgreSQL(self.connection)
        _hooks.psycopg(transaction)
        await self.connection.execute(
            transaction.MARK, [transaction.mark], prepare=False
        )
        transaction.confirm_mark()
        return transaction

    def disable(self) -> None:
        self.connection.pgconn.finish()


class _Asyncpg(AsyncDriver):
    async def run(self, call: Call) -> None:
        for statement in call.statements("postgresql"):
            sql = _substitute(statement.sql, "${}")
            value = await self.connection.fetchval(sql, *statement.parameters)
            call.note(statement, value)

    async def mark(self) -> Transaction:
        transaction = _transactions.Asyncpg(self.connection)
        _hooks.asyncpg(transaction)
        sql = _substitute(transaction.MARK, "${}")
        await self.connection.execute(sql, transaction.mark)
        transaction.confirm_mark()
        return transaction

    def disable(self) -> None:
        self.connection.terminate()


_DRIVERS: dict[str, Callable[[Any], Driver | AsyncDriver]] = {
    "psycopg.Connection": _Psycopg3,
    "psycopg2.connection": _Psycopg,
    "pymysql.Connection": _MySQL,
    "MySQLdb.Connection": _MySQL,
    "sqlite3.Connection": _SQLite,
    "django.ConnectionProxy": _Django,
    "django.BaseDatabaseWrapper": _Django,
    "sqlalchemy.Connection": _AlchemyConnection,
    "sqlalchemy.Session": _AlchemySession,
    "sqlalchemy.scoped_session": lambda scoped: _AlchemySession(scoped()),
    "psycopg.AsyncConnection": _AsyncPsycopg,
    "asyncpg.Connection": _Asyncpg,
    "asyncpg.PoolConnectionProxy": _Asyncpg,
    "sqlalchemy.AsyncConnection": _AsyncAlchemy,
    "sqlalchemy.AsyncSession": _AsyncAlchemy,
    "sqlalchemy.async_scoped_session": lambda scoped: _AsyncAlchemy(scoped()),
}


def _names(kind: object) -> list[str]:
    """Return "package.Class" for a class and its bases."""
    bases = getattr(kind, "__mro__", ())
    return [f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in bases]


def _find(connection: object) -> Driver | AsyncDriver:
    names = _names(connection.__class__)
    for name in names:
        if name in _DRIVERS:
            return _DRIVERS[name](connection)
    raise FenceError(
        f"{names[0]} cannot be fenced: pass the one connection that runs the"
        " transaction, not a pool, an engine or a cursor. It can come from Django,"
        " SQLAlchemy (also a session), psycopg, psycopg2, asyncpg, PyMySQL,"
        " mysqlclient or sqlite3"
    )


def synchronous(connection: object) -> Driver:
    driver = _find(connection)
    if not isinstance(driver, Driver):
        raise FenceError(
            "the connection is asynchronous: take the lock with 'async with' and await"
            " its fence, or write 'await fencelock.fence_async(connection, lock)'"
        )
    return driver


def asynchronous(connection: object) -> AsyncDriver:
    driver = _find(connection)
    if not isinstance(driver, AsyncDriver):
        raise FenceError(
            "the connection is synchronous: call fencelock.fence(connection, lock) in"
            " the thread that runs the transaction"
        )
    return driver
