"""The calls of docs/sql.md, for each database. The fence itself is in the database."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Literal, Protocol

from ._errors import FenceError, FencelockError, StaleError
from ._sequencer import Sequencer

Dialect = Literal["postgresql", "mysql", "sqlite"]
Step = Literal["advance", "enter", "leave"]  # pass the fences; begin a block; end it
Statement = tuple[str, tuple[object, ...]]  # with %s for each parameter

MYSQL_PATIENCE = 60  # seconds for which a busy fence is tried again
_MYSQL_DEADLOCK = 1213
_MYSQL_IN_TRANSACTION = 1568

NO_TRANSACTION = (
    "no transaction is open, so the fence would protect nothing: begin one first, with"
    " transaction.atomic(), connection.transaction() or begin(), and without autocommit"
)
ENDED = (
    "the transaction that passed the fence has ended inside its block, by a commit or a"
    " rollback: roll back what followed, and call the fence in each new transaction"
)


class Database(Protocol):
    """A synchronous connection, of whatever driver."""

    dialect: Dialect

    def execute(self, sql: str, parameters: tuple[object, ...] = ()) -> Sequence[Any]:
        """Run a statement, and return its rows."""

    def autocommits(self) -> bool:
        """Report whether the last statement is known to have been committed."""


def run(database: Database, step: Step, sequencers: Sequence[Sequencer]) -> None:
    if database.dialect == "mysql" and step == "advance":
        _advance_mysql(database, sequencers)
    else:
        for statement in statements(database.dialect, step, sequencers):
            database.execute(*statement)
    if database.autocommits():
        raise FenceError(ENDED if step == "leave" else NO_TRANSACTION)


def statements(
    dialect: Dialect, step: Step, sequencers: Sequence[Sequencer]
) -> Iterator[Statement]:
    """Yield the statements of a step. The sequencers must be sorted."""
    calls = [(sequencer.name, sequencer.token) for sequencer in sequencers]
    if dialect == "mysql":
        yield from ((f"CALL fencelock_{step}(%s, %s)", call) for call in calls)
    elif dialect == "sqlite":
        yield from ((f"INSERT INTO fencelock_{step} VALUES (%s, %s)", c) for c in calls)
    elif step == "advance":
        yield from (("SELECT fencelock_advance(%s, %s)", call) for call in calls)
        # This fails in autocommit mode, however many wrappers hide the driver.
        yield "SELECT fencelock_check(%s, %s)", calls[0]
    elif step == "leave":
        yield from (("SELECT fencelock_check(%s, %s)", call) for call in calls)


def _advance_mysql(database: Database, sequencers: Sequence[Sequencer]) -> None:
    def advance() -> None:
        for statement in statements("mysql", "advance", sequencers):
            database.execute(*statement)

    if _fails_with(
        _MYSQL_IN_TRANSACTION, database.execute, "SET TRANSACTION READ WRITE"
    ):
        # An earlier read may have fixed the snapshot, which would hide what the
        # previous holder has written. PostgreSQL and SQLite refuse that by themselves.
        seen = [_passes(database, sequencer) for sequencer in sequencers]
        advance()
        if [_passes(database, sequencer) - 1 for sequencer in sequencers] != seen:
            raise FenceError(
                "this transaction began before another one has passed the fence, and"
                " would read old rows: roll back, and call the fence first"
            )
        return
    # To evict a holder, the fence ends the transaction. This one has nothing to lose.
    end = time.monotonic() + MYSQL_PATIENCE
    while time.monotonic() < end:
        if not _fails_with(_MYSQL_DEADLOCK, advance):
            return
        database.execute("ROLLBACK")
    advance()


def _passes(database: Database, sequencer: Sequencer) -> int:
    sql = "SELECT passes FROM fencelock_fence WHERE guard = %s"
    for row in database.execute(sql, (sequencer.name.encode(),)):
        return int(row["passes"] if isinstance(row, dict) else row[0])
    return 0


def _fails_with(number: int, function: Callable[..., object], *args: object) -> bool:
    try:
        function(*args)
    except Exception as error:
        if getattr(error, "orig", error).args[:1] != (number,):  # orig is SQLAlchemy's
            raise
        return True
    return False


def translate(error: Exception, step: Step) -> FencelockError | None:
    """Return the fence's refusal, if a driver's error is one."""
    if isinstance(error, FencelockError):
        return None
    original = getattr(error, "orig", error)
    text = next((arg for arg in original.args if isinstance(arg, str)), "")
    text = text.partition("\n")[0]
    if found := re.search(r"fencelock (FL\d{3}): (.*)", text):
        code, message = found.groups()
        if code in ("FL001", "FL002"):
            return StaleError(message)
        if code == "FL003":
            return FenceError(ENDED if step == "leave" else NO_TRANSACTION)
        return FenceError(message)
    if "fencelock_" in text and re.search("not exist|n't exist|no such table", text):
        return FenceError(
            "the database has no fence: install the schema that"
            " 'fencelock sql postgresql', 'mysql' or 'sqlite' prints"
        )
    return None
