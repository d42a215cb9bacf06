"""Fenced transactions: whether one is still open, and how to keep it from committing.

A lock's block contains the whole transaction. One that outlived the block could be
evicted by the next holder, after the program has reported a success. So the end of a
block dooms what is still open. It has to tell the fenced transaction from a later one
on the same connection, which may by now serve somebody else. Each kind of connection
has a mark for that, which ends with the transaction.

Only a transaction of the calling thread or task is rolled back. Anybody else would not
notice, and go on writing without the fence, so their connection is disabled instead.

While a transaction of Django or SQLAlchemy is fenced, the framework's queries on other
connections are refused. A router could otherwise read the data from a replica, or write
it to a database whose fence was not passed.
"""

import abc
import contextlib
import contextvars
import importlib
import os
import re
import secrets
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any

from ._engine import current_caller
from ._errors import FenceError

OUTLIVED = (
    "the lock has ended while its fenced transaction was open, so that transaction will"
    " not commit"
)
DJANGO_CURE = (
    "Take the lock outside every transaction.atomic(). With ATOMIC_REQUESTS, decorate"
    " the view with transaction.non_atomic_requests; in tests, use TransactionTestCase"
)


class Transaction(abc.ABC):
    """A transaction that has passed a fence."""

    cure = "Commit or roll back inside the lock's block"

    def __init__(self, connection: Any) -> None:
        self.connection = connection  # the driver's own, below any framework
        self.address = address(connection)
        self.caller = current_caller()

    @abc.abstractmethod
    def is_open(self) -> bool | None:
        """Report that without a statement, or return None if only one could tell."""

    @abc.abstractmethod
    def doom(self) -> bool | None:
        """Keep the transaction from committing, and report whether it was open.

        None means that its connection has failed before it could tell.
        """

    async def doom_async(self) -> bool | None:
        return self.doom()

    def _is_callers(self) -> bool:
        return self.caller == current_caller()


def address(connection: Any) -> object:
    """Identify a database in PostgreSQL, the only one that waits forever at a fence."""
    if hasattr(connection, "pgconn") or hasattr(connection, "dsn"):
        info = connection.info
        return info.host, info.port, info.dbname, info.options
    if hasattr(connection, "_addr"):  # asyncpg
        parameters = connection._params
        return connection._addr, parameters.database, parameters.server_settings
    return None


class Psycopg(Transaction):
    """Its mark is a suffix of application_name, which is set for the transaction only.

    The server reports each change of that setting. So reading it takes no statement,
    which matters if the connection has gone back to a pool.
    """

    MARK = "SELECT set_config('application_name', %s, true)"
    # After an error, PostgreSQL refuses everything but a rollback.
    ABORT = "SELECT 'fencelock: the lock has ended before its transaction'::int"

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.mark: str | None = self._application_name()
        if not re.search(r"fencelock:[0-9a-f]{8}$", self.mark):  # by an earlier fence
            self.mark = f"{self.mark[:44]} fencelock:{secrets.token_hex(4)}".lstrip()

    def confirm_mark(self) -> None:
        if self._application_name() != self.mark:  # as in pipeline mode
            self.mark = None  # any open transaction then counts as this one

    def _application_name(self) -> str:
        return str(self.connection.info.parameter_status("application_name") or "")

    def _in_transaction(self) -> bool:
        idle = 0
        connection = self.connection
        return not connection.closed and connection.info.transaction_status != idle

    def is_open(self) -> bool:
        return self._in_transaction() and self.mark in (None, self._application_name())

    def doom(self) -> bool:
        if not self.is_open():
            return False
        if self._is_callers():
            # psycopg refuses a rollback inside connection.transaction().
            with contextlib.suppress(Exception), self.connection.cursor() as cursor:
                cursor.execute(self.ABORT)
                cursor.fetchall()
            with contextlib.suppress(Exception):
                self.connection.rollback()
        else:
            self.connection.close()
        return True


class AsyncPsycopg(Psycopg):
    def _disable(self) -> None:
        self.connection.pgconn.finish()

    def doom(self) -> bool:
        if not self.is_open():
            return False
        self._disable()
        return True

    async def doom_async(self) -> bool:
        if self.is_open() and self._is_callers():
            try:
                await self.connection.execute(self.ABORT)
            except Exception as error:
                if getattr(error, "sqlstate", None):
                    return True
        return self.doom()


class Asyncpg(AsyncPsycopg):
    def _application_name(self) -> str:
        return getattr(self.connection.get_settings(), "application_name", "")

    def _in_transaction(self) -> bool:
        try:
            return (
                not self.connection.is_closed() and self.connection.is_in_transaction()
            )
        except importlib.import_module("asyncpg").InterfaceError:  # back in its pool
            return False

    def _disable(self) -> None:
        self.connection.terminate()


class _Savepoint(Transaction):
    """Its mark is a savepoint, which can be released only while it exists."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.savepoint = f"SAVEPOINT fencelock_{secrets.token_hex(8)}"

    def doom(self) -> bool | None:
        if self.is_open() is False:
            return False
        try:
            with contextlib.closing(self.connection.cursor()) as cursor:
                cursor.execute(f"RELEASE {self.savepoint}")
        except self.connection.Error as error:
            # It is gone, or SQLite refuses this thread, or the connection has failed.
            return False if re.search("(?i)savepoint|thread", str(error)) else None
        with contextlib.suppress(self.connection.Error):
            if self._is_callers():
                self.connection.rollback()
            else:
                self.connection.close()
        return True


class SQLite(_Savepoint):
    def is_open(self) -> bool | None:
        try:
            return None if self.connection.in_transaction else False
        except self.connection.Error:  # it is closed
            return False


class MySQL(_Savepoint):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        # A lock that is held for days must not keep every connection that it has seen.
        self.connection = weakref.proxy(connection)

    def is_open(self) -> bool | None:
        in_transaction = 1  # a bit of the status, which mysqlclient does not show
        try:
            status = getattr(self.connection, "server_status", in_transaction)
            return None if self.connection.open and status & in_transaction else False
        except ReferenceError:
            return False

    def doom(self) -> bool | None:
        # A statement from a second thread could corrupt the connection.
        return self.caller[0] == threading.get_ident() and super().doom()


class Django(Transaction):
    """Its mark is a hook, which Django forgets at any commit or rollback."""

    cure = DJANGO_CURE

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper.connection)
        self._wrapper = wrapper
        self._hook = lambda: None
        wrapper.on_commit(self._hook)
        for other in importlib.import_module("django.db").connections.all():
            if other is not wrapper and _guard_django not in other.execute_wrappers:
                # Not at the end, which execute_wrapper() removes when its block ends.
                other.execute_wrappers.insert(0, _guard_django)

    def is_open(self) -> bool:
        wrapper = self._wrapper
        hooks = (entry[1] for entry in wrapper.run_on_commit)
        return bool(wrapper.in_atomic_block) and self._hook in hooks

    def doom(self) -> bool:
        if not self.is_open():
            return False
        self._wrapper.set_rollback(True)
        # That reaches only to the innermost savepoint. Django reconnects by itself.
        with contextlib.suppress(Exception):  # it refuses other threads
            self._wrapper.close()
        return True


class Alchemy(Transaction):
    """SQLAlchemy has an object for each transaction."""

    cure = (
        "Begin and end it inside the lock's block, as in 'with fencelock.lock(...) as"
        " lock, session.begin():', and not in a dependency of FastAPI or a hook of"
        " Flask. Even a transaction that only reads has to end"
    )

    def __init__(self, connection: Any) -> None:
        super().__init__(connection.connection.driver_connection)
        # A session that was dropped returns its connection only when it is collected.
        self._transaction: Callable[[], Any] = weakref.ref(connection.get_transaction())
        alchemy = importlib.import_module("sqlalchemy")
        hook = alchemy.engine.Engine, "before_cursor_execute", _guard_alchemy
        if not alchemy.event.contains(*hook):
            alchemy.event.listen(*hook)

    def is_open(self) -> bool:
        transaction = self._transaction()
        return bool(transaction and transaction.is_active)

    def doom(self) -> bool:
        transaction = self._transaction()
        if not transaction or not transaction.is_active:
            return False
        connection = transaction.connection
        if self._is_callers():
            self._transaction = (
                lambda: None
            )  # the caller may use other connections again
            if not connection.dialect.is_async:
                connection.invalidate()  # it refuses everything until a rollback
                return True

        def refuse(_: object) -> None:
            if connection.get_transaction() is transaction:
                refuse_commit(connection, f"{OUTLIVED}. {self.cure}")

        importlib.import_module("sqlalchemy.event").listen(connection, "commit", refuse)
        return True


def refuse_commit(connection: Any, reason: str) -> None:
    """Fail the event "commit" of a connection of SQLAlchemy."""
    connection.invalidate()  # or its transaction would stay open, even in the pool
    raise FenceError(reason)


class Slot:
    """The place of a fence's transaction in the context of its caller.

    It exists before the transaction does, because another task may await the fence.
    """

    def __init__(self) -> None:
        self.transaction: Transaction | None = None
        self.pid = os.getpid()
        self.pending = True  # the fence has yet to be passed or refused
        live = (slot for slot in _slots.get() if slot._is_live())
        _slots.set((*live, self))

    def _is_live(self) -> bool:
        return self.pending or bool(self.transaction and self.transaction.is_open())


_slots: contextvars.ContextVar[tuple[Slot, ...]] = contextvars.ContextVar(
    "fencelock.slots", default=()
)


def _fenced(kind: Any = Transaction) -> list[Transaction]:
    """Return the open transactions that the caller has fenced, or was started in."""
    found = (slot.transaction for slot in _slots.get() if slot.pid == os.getpid())
    return [
        each for each in found if each and isinstance(each, kind) and each.is_open()
    ]


def known(connection: object) -> Transaction | None:
    """Return a connection's transaction, if the caller has fenced it before."""
    return next((each for each in _fenced() if each.connection is connection), None)


# Statements that touch tables, unlike those that set a connection up or begin its
# transaction. Those of the fence are exempt, so that a second database can be fenced.
_TOUCHES_TABLES = re.compile(r"\b(FROM|INTO|UPDATE|CALL|TRUNCATE|COPY)\b", re.I)
_OF_THE_FENCE = re.compile(r"[\w .]*\bfencelock_(pass|leave|fence)\b")


def _is_astray(fenced: list[Transaction], connection: object, sql: object) -> bool:
    if any(each.connection is connection for each in fenced):
        return False
    return bool(_TOUCHES_TABLES.search(str(sql))) and not _OF_THE_FENCE.match(str(sql))


def _guard_django(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any
) -> Any:
    wrapper = context["connection"]
    if (fenced := _fenced(Django)) and _is_astray(fenced, wrapper.connection, sql):
        raise FenceError(
            f"a query goes to the database {wrapper.alias!r} while another one is"
            " fenced, so it could read old data or write without the fence. Fence"
            " connections[alias], where alias = router.db_for_write(Model), and read"
            " with .using(alias). Move other queries out of the transaction"
        )
    return execute(sql, params, many, context)


def _guard_alchemy(connection: Any, cursor: object, sql: str, *_: object) -> None:
    fenced = _fenced(Alchemy)
    if fenced and _is_astray(fenced, connection.connection.driver_connection, sql):
        raise FenceError(
            f"a query goes to {connection.engine!r} on another connection than the"
            " fenced one, so it could read old data or write without the fence. Use one"
            " session, bound to the engine that the model is written to. Move other"
            " queries out of the transaction"
        )


def refuse_enclosing() -> None:
    """Raise FenceError if the caller of once is seen to be inside a transaction."""
    cures = [each.cure for each in _fenced()]
    django = sys.modules.get("django.db")
    if django and sys.modules["django.conf"].settings.configured:
        if any(wrapper.in_atomic_block for wrapper in django.connections.all()):
            cures.append(DJANGO_CURE)
    if cures:
        raise FenceError(
            "once was called inside a transaction, whose rollback would undo a run that"
            f" is recorded as a success. {cures[-1]}"
        )
