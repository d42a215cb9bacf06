"""The calls of fencing/sqlfence/schema/README.md, for each database."""

import dataclasses
import os
import re
from collections.abc import Iterator, Sequence
from typing import Literal

from . import _receipts
from ._errors import (
    ConflictError,
    FenceError,
    FencelockError,
    FenceLostError,
    StaleError,
    UncertainError,
)
from ._sequencer import Sequencer
from ._transactions import MYSQL_DEADLOCK

Dialect = Literal["postgresql", "mysql", "sqlite"]
Step = Literal["advance", "enter", "leave"]  # pass the fences; begin a block; end it

_POSTGRESQL_CONFLICTS = ("40001", "40P01")  # a serialization failure, a deadlock
_MISSING = re.compile(
    r'no such table: \S*fencelock_|(fencelock[._]|schema ").* does(n.t| not) exist'
)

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


@dataclasses.dataclass(frozen=True)
class Statement:
    sql: str  # with %s for each parameter
    parameters: tuple[object, ...] = ()
    receipt_for: Sequencer | None = None  # whose receipt it returns


@dataclasses.dataclass(frozen=True)
class Call:
    """One step, for the fences of several locks."""

    step: Step
    sequencers: Sequence[Sequencer]  # sorted
    prefix: str  # of the functions' names in PostgreSQL
    receipts: list[_receipts.Receipt] = dataclasses.field(default_factory=list)

    def note(self, statement: Statement, rows: object) -> None:
        """Take note of a statement's result."""
        if statement.receipt_for:
            receipt = _receipts.find(statement.receipt_for, rows)
            _receipts.keep(receipt, committed=False)
            self.receipts.append(receipt)

    def statements(self, dialect: Dialect) -> Iterator[Statement]:
        for sequencer in self.sequencers:
            holder = (sequencer.name, sequencer.token)
            if self.step == "leave":
                yield Statement(_LEAVE[dialect].format(self.prefix), holder)
                continue
            shown = (*holder, _receipts.of(sequencer))
            entering = (*shown, self.step == "enter")
            if dialect == "mysql":
                yield Statement(
                    "CALL fencelock_pass(%s, %s, %s, %s)", entering, sequencer
                )
            elif dialect == "sqlite":
                yield Statement(
                    "INSERT INTO fencelock_pass VALUES (%s, %s, %s, %s)", entering
                )
                select = (
                    "SELECT stem || passes FROM main.fencelock_fence WHERE guard = %s"
                )
                yield Statement(select, (sequencer.name,), sequencer)
            elif self.step == "advance":  # which always opens protected tables
                yield Statement(
                    f"SELECT {self.prefix}advance(%s, %s, %s)", shown, sequencer
                )
                if sequencer == self.sequencers[-1]:
                    # This fails in autocommit mode, whatever hides the driver.
                    yield Statement(f"SELECT {self.prefix}check(%s, %s)", holder)


_LEAVE = {
    "postgresql": "SELECT {}check(%s, %s)",
    "mysql": "CALL fencelock_leave(%s, %s)",
    "sqlite": "INSERT INTO fencelock_leave VALUES (%s, %s)",
}


def function_prefix(schema: str | None) -> str:
    """Return how the names of the fence's functions begin in PostgreSQL."""
    if schema is None:
        schema = os.environ.get("FENCELOCK_SQL_SCHEMA") or "fencelock"
    if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", schema):
        raise ValueError(
            f"schema {schema!r}: want up to 63 lowercase letters, digits and underscores"
        )
    return "fencelock." if schema == "fencelock" else f'"{schema}".fencelock_'


def _is_conflict(error: BaseException) -> bool:
    codes = (
        getattr(candidate, attribute, None)
        for candidate in (error, error.__cause__)  # Django wraps the driver's error
        for attribute in ("sqlstate", "pgcode")
    )
    return error.args[:1] == (MYSQL_DEADLOCK,) or any(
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
        if code in ("FL001", "FL002", "FL006"):
            return StaleError(message)
        if code == "FL008":
            return FenceLostError(message)
        if code == "FL003":
            return no_transaction(step)
        return FenceError(message)
    if step != "leave" and _is_conflict(original):
        return ConflictError(f"roll back, and run the transaction again: {text}")
    if _MISSING.search(text):
        return FenceError(
            "the database has no fence: install the schema that"
            " 'fencelock sql postgresql', 'mysql' or 'sqlite' prints. If it was"
            " installed with --schema, set FENCELOCK_SQL_SCHEMA"
        )
    if re.search(r"permission denied for (schema|function \w*advance)", text):
        return FenceError(
            f"{text}: the fence's owner can let this role in with"
            " 'fencelock sql postgresql --grant ROLE'"
        )
    return None
