"""The calls of fencing/sqlfence/schema/README.md, for each database."""

import re
from collections.abc import Iterator, Sequence
from typing import Literal

from ._errors import (
    ConflictError,
    FenceError,
    FencelockError,
    StaleError,
    UncertainError,
)
from ._sequencer import Sequencer

Dialect = Literal["postgresql", "mysql", "sqlite"]
Step = Literal["advance", "enter", "leave"]  # pass the fences; begin a block; end it
Statement = tuple[str, tuple[object, ...]]  # with %s for each parameter

_MYSQL_DEADLOCK = 1213
_POSTGRESQL_CONFLICTS = ("40001", "40P01")  # a serialization failure, a deadlock

NO_TRANSACTION = (
    "no transaction is open, so the fence would protect nothing: begin one first, with"
    " transaction.atomic(), connection.transaction() or begin(), and without autocommit"
)
ENDED = (
    "the transaction that passed the fence has ended inside its block, by a commit or a"
    " rollback: some writes may be committed, so roll back and read before you repeat"
    " them. Call the fence in each new transaction"
)


def no_transaction(step: Step) -> FencelockError:
    return UncertainError(ENDED) if step == "leave" else FenceError(NO_TRANSACTION)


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


def _is_conflict(error: BaseException) -> bool:
    codes = (
        getattr(candidate, attribute, None)
        for candidate in (error, error.__cause__)  # Django wraps the driver's error
        for attribute in ("sqlstate", "pgcode")
    )
    return error.args[:1] == (_MYSQL_DEADLOCK,) or any(
        code in _POSTGRESQL_CONFLICTS for code in codes
    )


def fence_level(stale: StaleError) -> int:
    """Return the token that a refusal names, or 0: SQLite's names none."""
    found = re.search(r"the (?:fence|floor) is at (\d+)", str(stale))
    return int(found[1]) if found else 0


def translate(error: Exception, step: Step) -> FencelockError | None:
    """Return the fence's refusal, if a driver's error is one."""
    if isinstance(error, FencelockError):
        return None
    original = getattr(error, "orig", None) or error  # SQLAlchemy wraps it
    text = next((arg for arg in original.args if isinstance(arg, str)), "")
    text = text.partition("\n")[0]
    if found := re.search(r"fencelock (FL\d{3}): (.*)", text):
        code, message = found.groups()
        if code in ("FL001", "FL002"):
            return StaleError(message)
        if code == "FL003":
            return no_transaction(step)
        return FenceError(message)
    if step != "leave" and _is_conflict(original):
        return ConflictError(f"roll back, and run the transaction again: {text}")
    if "fencelock_" in text and re.search("not exist|n't exist|no such table", text):
        return FenceError(
            "the database has no fence: install the schema that"
            " 'fencelock sql postgresql', 'mysql' or 'sqlite' prints"
        )
    return None
