"""Fenced transactions: whether one is still open, and how to keep it from committing.

A lock's block contains the whole transaction. One that outlived the block could be
evicted by the next holder, after the program has reported a success. So the end of a
block aborts what is still open. It has to tell the fenced transaction from a later one
on the same connection, which may by now serve somebody else. Each kind of connection
has a mark for that, which ends with the transaction.

Only a transaction of the calling thread or task is rolled back. Anybody else would not
notice, and go on writing without the fence, so their connection is disabled instead.
"""

import abc
import contextlib
import enum
import importlib
import re
import secrets
import threading
import weakref
from collections.abc import Callable
from typing import Any

from . import _limits, _receipts
from ._engine import current_caller
from ._errors import FenceError
from ._statements import Kind, may_commit_in_mysql, savepoint_of

OUTLIVED = (
    "the block has ended while its fenced transaction was open, so that transaction will"
    " not commit"
)
_IDLE, _FAILED = 0, 3  # libpq's transaction statuses
MYSQL_DEADLOCK = 1213  # it rolls the transaction back


class Ending(enum.Enum):
    """What the end of a block has found."""

    OVER = enum.auto()
    ABORTED = enum.auto()  # it was open, and can no longer commit
    UNKNOWN = enum.auto()  # its connection has failed before it could tell


class Transaction(abc.ABC):
    """A transaction that has passed a fence. All that is known about it is kept here."""

    cure = "Commit or roll back inside the block"
    routing = "Use the fenced connection"
    is_exact = True  # or is_open may be true of a later transaction: mark it anew

    def __init__(self, connection: Any) -> None:
        self.connection = connection  # the driver's own, below any framework
        self.address = address(connection)
        self.caller = current_caller()
        # Whose statements the fence is about: a connection's, or a whole framework's.
        # It is None if they cannot be seen.
        self.source: object = None
        self.passed: set[object] = set()  # sequencers
        self.entered: set[object] = set()  # those whose fence is used as a block

        # What its statements have shown.
        self.has_written = False
        self._later_savepoints: set[str] = set()  # those from after the fence
        self.committed = False
        self._failed = False  # PostgreSQL would turn a commit into a rollback
        self._last: Kind | None = None
        self._is_mysql = hasattr(connection, "thread_id")
        # Those of the passes that a commit is sure to include.
        self._receipts: list[_receipts.Receipt] = []

    def register(self) -> None:
        """Make this the latest transaction of its connection."""
        if earlier := current(self.connection):  # it may be the same one
            self.entered = earlier.entered
            self.has_written = earlier.has_written
        _latest[id(unwrap(self.connection))] = self

    def is_open(self) -> bool:
        """Report whether it may still be open, without sending a statement."""
        return self._last not in (Kind.COMMIT, Kind.ROLLBACK) and self._is_marked()

    def is_over_by(self, later: "Transaction") -> bool:
        """Report whether it is over, now that a later one has passed a fence."""
        return self.connection is later.connection or not self.is_open()

    def is_enclosing(self) -> bool:
        """Report whether a with statement around the lock's is going to end it."""
        return False

    def observe_pass(self, receipts: list[_receipts.Receipt]) -> None:
        """Take note of the receipts that the transaction has just been given."""
        if not self._later_savepoints:  # or a rollback to one could undo only this pass
            self._receipts += receipts

    def observe(self, kind: Kind, sql: object = "") -> None:
        """Take note of a statement that is about to run in the open transaction."""
        if self._is_mysql and may_commit_in_mysql(sql):
            raise FenceError(
                "this statement might commit the fenced transaction, as TRUNCATE, other"
                " DDL and BEGIN do in MariaDB, so it was not sent. Run it before the"
                " fence, or after the commit inside 'with fencelock.unfenced():'"
            )
        self.has_written |= kind is Kind.WRITE
        if kind is Kind.SAVEPOINT:
            self._later_savepoints.add(savepoint_of(sql))
        if kind is Kind.ROLLBACK_TO and savepoint_of(sql) not in self._later_savepoints:
            kind = Kind.ROLLBACK  # of the fence, and of all that has followed it
        if kind is Kind.ROLLBACK:
            self._receipts = []
        self.committed = kind is Kind.COMMIT and not self._has_failed()
        self._failed = False  # it fails again, or rolls back to a savepoint
        self._last = kind

    def observe_success(self) -> None:
        """Take note that the statement has returned. Only now is a commit certain."""
        if self.committed:
            _limits.note_write(self.passed)
            for receipt in self._receipts:
                _receipts.keep(receipt, committed=True)

    def observe_error(self, error: BaseException) -> None:
        """Take note that the statement has failed."""
        self._receipts = []  # the database may have rolled everything back
        self.committed = False
        self._failed = any(  # only PostgreSQL's own errors have these
            getattr(each, "sqlstate", None) or getattr(each, "pgcode", None)
            for each in (error, error.__cause__)
        )

    def _has_failed(self) -> bool:
        return self._failed

    @abc.abstractmethod
    def _is_marked(self) -> bool:
        """Report whether the connection may still have this transaction's mark."""

    @abc.abstractmethod
    def abort(self) -> Ending:
        """Keep the transaction from committing."""

    async def abort_async(self) -> Ending:
        return self.abort()

    def _is_callers(self) -> bool:
        return self.caller == current_caller()


# By the ID of the connection. A transaction is kept alive by its blocks.
_latest = weakref.WeakValueDictionary[int, Transaction]()


def unwrap(connection: Any) -> Any:
    """Return what a tracer's proxy, or that of asyncpg's pool, stands for."""
    connection = getattr(connection, "__wrapped__", connection)
    return getattr(connection, "_con", None) or connection


def current(connection: object) -> Transaction | None:
    """Return a connection's transaction, if it is open and has passed a fence."""
    transaction = _latest.get(id(unwrap(connection)))
    return transaction if transaction and transaction.is_open() else None


def address(connection: Any) -> object:
    """Identify a database in PostgreSQL, the only one that waits forever at a fence."""
    if hasattr(connection, "pgconn") or hasattr(connection, "dsn"):
        info = connection.info
        return info.host, info.port, info.dbname, info.options
    if hasattr(connection, "_addr"):  # asyncpg
        parameters = connection._params
        return connection._addr, parameters.database, parameters.server_settings
    return None


class PostgreSQL(Transaction):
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

    # These two are those of psycopg 2 and 3.
    def _application_name(self) -> str:
        return str(self.connection.info.parameter_status("application_name") or "")

    def _in_transaction(self) -> bool:
        connection = self.connection
        return not connection.closed and connection.info.transaction_status != _IDLE

    def _is_marked(self) -> bool:
        return self._in_transaction() and self.mark in (None, self._application_name())

    def _has_failed(self) -> bool:
        return bool(self.connection.info.transaction_status == _FAILED)

    def observe_success(self) -> None:
        if not self._in_transaction():  # in pipeline mode, the answer is still to come
            super().observe_success()

    def is_enclosing(self) -> bool:
        return bool(getattr(self.connection, "_num_transactions", 0))

    def abort(self) -> Ending:
        if not self.is_open():
            return Ending.OVER
        # A rollback to a later savepoint would recover from ABORT.
        if self._is_callers() and not self._later_savepoints:
            # psycopg refuses a rollback inside connection.transaction().
            with contextlib.suppress(Exception), self.connection.cursor() as cursor:
                cursor.execute(self.ABORT)
                cursor.fetchall()
            with contextlib.suppress(Exception):
                self.connection.rollback()
        else:
            self.connection.close()
        return Ending.ABORTED


class AsyncPostgreSQL(PostgreSQL):
    def _disable(self) -> None:
        self.connection.pgconn.finish()

    def abort(self) -> Ending:
        if not self.is_open():
            return Ending.OVER
        self._disable()
        return Ending.ABORTED

    async def abort_async(self) -> Ending:
        if self.is_open() and self._is_callers() and not self._later_savepoints:
            try:
                await self.connection.execute(self.ABORT)
            except Exception as error:
                if getattr(error, "sqlstate", None):
                    return Ending.ABORTED
        return self.abort()


class Asyncpg(AsyncPostgreSQL):
    def _application_name(self) -> str:
        return getattr(self.connection.get_settings(), "application_name", "")

    def _in_transaction(self) -> bool:
        try:
            return (
                not self.connection.is_closed() and self.connection.is_in_transaction()
            )
        except importlib.import_module("asyncpg").InterfaceError:  # back in its pool
            return False

    def _has_failed(self) -> bool:
        return self._failed

    def _disable(self) -> None:
        self.connection.terminate()


class _Savepoint(Transaction):
    """Its mark is a savepoint, which can be released only while it exists."""

    is_exact = False

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.savepoint = f"SAVEPOINT fencelock_{secrets.token_hex(8)}"

    def abort(self) -> Ending:
        if not self.is_open():
            return Ending.OVER
        try:
            with contextlib.closing(self.connection.cursor()) as cursor:
                cursor.execute(f"RELEASE {self.savepoint}")
        except self.connection.Error as error:
            # It is gone, or SQLite refuses this thread, or the connection has failed.
            is_gone = re.search("(?i)savepoint|thread", str(error))
            return Ending.OVER if is_gone else Ending.UNKNOWN
        with contextlib.suppress(self.connection.Error):
            if self._is_callers():
                self.connection.rollback()
            else:
                self.connection.close()
        return Ending.ABORTED


class SQLite(_Savepoint):
    def _is_marked(self) -> bool:
        try:
            return bool(self.connection.in_transaction)
        except self.connection.Error:  # it is closed
            return False


class MySQL(_Savepoint):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._aborted = False

    def _is_marked(self) -> bool:
        in_transaction = 1  # a bit of the status, which mysqlclient does not show
        status = getattr(self.connection, "server_status", in_transaction)
        return bool(self.connection.open and status & in_transaction)

    def observe(self, kind: Kind, sql: object = "") -> None:
        if self._aborted and kind is not Kind.ROLLBACK:
            raise FenceError(f"{OUTLIVED}. {self.cure}")
        super().observe(kind, sql)

    def observe_error(self, error: BaseException) -> None:
        super().observe_error(error)
        if error.args[:1] == (MYSQL_DEADLOCK,):
            self._last = Kind.ROLLBACK

    def abort(self) -> Ending:
        if self.caller[0] == threading.get_ident() or not self.is_open():
            return super().abort()
        # A statement from a second thread could corrupt the connection.
        self._aborted = True
        self.connection.fencelock_aborted = self  # no block keeps it alive any more
        return Ending.ABORTED


class Django(Transaction):
    """Its mark is a hook, which Django forgets at any commit or rollback."""

    cure = (
        "Take the lock outside every transaction.atomic(). With ATOMIC_REQUESTS, decorate"
        " the view with transaction.non_atomic_requests; in tests, use TransactionTestCase"
    )
    routing = (
        "Fence connections[alias], where alias = router.db_for_write(Model), and read"
        " with .using(alias)"
    )

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper.connection)
        self.source = Django
        self._wrapper = wrapper
        self._savepoints = set(wrapper.savepoint_ids)  # those from before the fence
        wrapper.on_commit(self._after_commit)
        # It goes first, because a hook that fails cancels those after it.
        wrapper.run_on_commit.insert(0, wrapper.run_on_commit.pop())

    def _after_commit(self) -> None:
        self.observe(Kind.COMMIT)
        self.observe_success()

    def _is_marked(self) -> bool:
        wrapper = self._wrapper
        hooks = (entry[1] for entry in wrapper.run_on_commit)
        return bool(wrapper.in_atomic_block) and self._after_commit in hooks

    def is_enclosing(self) -> bool:
        return True

    def abort(self) -> Ending:
        if not self.is_open():
            return Ending.OVER
        self._wrapper.set_rollback(True)
        # An atomic() without a savepoint leaves the rollback to the one around it.
        ids = self._wrapper.savepoint_ids
        ids[:] = [each if each in self._savepoints else None for each in ids]
        return Ending.ABORTED


class Alchemy(Transaction):
    """SQLAlchemy has an object for each transaction."""

    cure = (
        "Begin and end it inside the lock's block, as in 'with fencelock.lock(...) as"
        " lock, session.begin():', and not in a dependency of FastAPI or a hook of"
        " Flask. Even a transaction that only reads has to end"
    )
    routing = "Pass the session that runs the query, bound to the model's engine"

    def __init__(self, connection: Any) -> None:
        super().__init__(connection.connection.driver_connection)
        # A session that was dropped returns its connection only when it is collected.
        self._transaction: Callable[[], Any] = weakref.ref(connection.get_transaction())
        self.source = Alchemy

    def _is_marked(self) -> bool:
        transaction = self._transaction()
        return bool(transaction and transaction.is_active)

    def abort(self) -> Ending:
        transaction = self._transaction()
        if not transaction or not transaction.is_active:
            return Ending.OVER
        connection = transaction.connection
        if self._is_callers() and not connection.dialect.is_async:
            connection.invalidate()  # it refuses everything until a rollback
            return Ending.ABORTED

        def refuse(_: object) -> None:
            if connection.get_transaction() is transaction:
                refuse_commit(connection, f"{OUTLIVED}. {self.cure}")

        importlib.import_module("sqlalchemy.event").listen(connection, "commit", refuse)
        return Ending.ABORTED


def refuse_commit(connection: Any, reason: str) -> None:
    """Fail the event "commit" of a connection of SQLAlchemy."""
    connection.invalidate()  # or its transaction would stay open, even in the pool
    raise FenceError(reason)
