"""A pool of one connection, for programs whose driver comes without a pool."""

import contextlib
import inspect
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any, Self

from . import _drivers
from ._drivers.plain import DBAPI
from ._errors import FenceError


class SingleConnectionPool[T]:
    """Owns one connection of sqlite3, psycopg, psycopg2 or PyMySQL, for ``transaction``.

        pool = fencelock.SingleConnectionPool(lambda: sqlite3.connect("bank.db"))
        with lock.transaction(pool.connection) as db:
            db.execute(...)

    connect must open a new connection, and is the place for its settings. It is called at
    the first use, after the connection has broken, and in a forked child. Threads take
    turns, for which sqlite3 needs ``check_same_thread=False``.
    """

    def __init__(self, connect: Callable[[], T]) -> None:
        if not callable(connect) or _drivers.is_connection(connect):
            raise TypeError(
                "pass a function that opens a new connection, and not a"
                f" {type(connect).__name__}"
            )
        self._connect = connect
        # By process. A child must neither use nor close its parent's connection.
        self._slots: dict[int, _Slot] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    @contextlib.contextmanager
    def connection(self) -> Iterator[T]:
        """Lend the connection. The block commits at its end, or rolls back if it raises.

        Use it in a ``with`` statement of your own for work that needs no lock.
        """
        with self._lend() as connection:
            yield connection
            connection.commit()

    @contextlib.contextmanager
    def _lend(self) -> Iterator[Any]:
        with self._turn() as slot:
            if slot.driver is None or slot.driver.is_closed():
                slot.driver = self._open()

            try:
                yield slot.driver.handle
            except BaseException as error:
                # A signal can leave a driver halfway through a step. SQLite's has no such
                # state, and its database may exist only in this connection.
                is_sound = (
                    isinstance(error, Exception) or slot.driver.dialect == "sqlite"
                )
                with contextlib.suppress(Exception):  # the block's error matters more
                    if is_sound:
                        slot.roll_back()
                    else:
                        slot.close()
                raise

    def close(self) -> None:
        """Close the connection, once it is free. A later use opens a new one."""
        with self._turn() as slot:
            slot.close()

    @contextlib.contextmanager
    def _turn(self) -> Iterator[_Slot]:
        slot = self._slots.setdefault(os.getpid(), _Slot())
        if slot.user == threading.get_ident():
            raise FenceError(
                "this thread is already using the pool's only connection: use the one"
                " that the outer block has got, or end that block first"
            )

        with slot.mutex:
            try:
                slot.user = threading.get_ident()
                yield slot
            finally:
                slot.user = None

    def _open(self) -> DBAPI:
        connection: Any = self._connect()
        if inspect.iscoroutine(connection):
            connection.close()  # or Python would warn that it was never awaited
        elif _drivers.is_connection(connection):
            driver = _drivers.find(connection, None)
            if isinstance(driver, DBAPI):
                connection.commit()  # or a rollback would undo the settings of connect
                return driver

        raise TypeError(
            f"connect has returned a {type(connection).__name__}, but this pool is for"
            " the synchronous connections of sqlite3, psycopg, psycopg2 and PyMySQL: use"
            " your library's own pool"
        )


def without_commit(source: Any) -> Any:
    """Spare a caller that commits by itself the pool's commit, which PyMySQL would send."""
    if getattr(source, "__func__", None) is SingleConnectionPool.connection:
        return source.__self__._lend
    return source


class _Slot:
    """The connection of one process."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()
        self.user: int | None = None  # the thread that has the mutex
        self.driver: DBAPI | None = None

    def roll_back(self) -> None:
        assert self.driver
        try:
            self.driver.handle.rollback()
        except BaseException:  # the next block must not commit what is left
            self.close()
            raise

    def close(self) -> None:
        if self.driver and not self.driver.is_closed():
            self.driver.handle.close()
