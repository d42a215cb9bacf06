"""The calls of fencing/sqlfence/schema/README.md, and what their errors mean."""

import os
import re
from typing import Literal, NamedTuple

from . import _receipts
from ._base_sequencer import BaseSequencer
from ._errors import (
    ConflictError,
    FenceError,
    FencelockError,
    FenceLostError,
    StaleError,
)

Dialect = Literal["postgresql", "mysql", "sqlite"]

# Two of the fence's codes, which docs/guides/sql.md lists.
NOT_FENCED = "FL003"
CROSSED = "FL006"

AUTOCOMMIT = (
    "the connection commits each statement, so the fence would protect nothing: use one"
    " without the isolation level AUTOCOMMIT"
)
ENDED = (
    "the transaction has ended inside its block, so some writes may be committed: read"
    " before you repeat them. The block must not commit, roll back, or ignore an error"
    " that ends the transaction"
)

# A serialization failure, a deadlock, and the end of lock_timeout.
_POSTGRESQL_CONFLICTS = ("40001", "40P01", "55P03")
# The first two conflicts above, a deferred constraint, and a deferred trigger's error.
_POSTGRESQL_REFUSED_COMMITS = ("40001", "40P01", "40002", "23", "P0")
_MYSQL_DEADLOCK = 1213
_MISSING = re.compile(
    r'no such table: \S*fencelock_|(fencelock[._]|schema ").* does(n.t| not) exist'
)


class Statement(NamedTuple):
    sql: str  # with %s for each parameter
    parameters: tuple[object, ...] = ()


def enter(dialect: Dialect, sequencer: BaseSequencer) -> list[Statement]:
    """Return the statements that pass a fence. The last one returns the receipt."""
    shown = (sequencer.name, sequencer.token, _receipts.of(sequencer))
    if dialect == "postgresql":
        function = f"{_function_prefix()}advance_bounded"
        return [Statement(f"SELECT {function}(%s, %s, %s)", shown)]
    if dialect == "mysql":
        return [Statement("CALL fencelock_pass(%s, %s, %s, TRUE)", shown)]

    receipt = "SELECT stem || passes FROM main.fencelock_fence WHERE guard = %s"
    return [
        Statement("INSERT INTO fencelock_pass VALUES (%s, %s, %s, 1)", shown),
        Statement(receipt, (sequencer.name,)),
    ]


def leave(dialect: Dialect, sequencer: BaseSequencer) -> Statement:
    """Return the statement that fails unless its transaction has passed the fence."""
    holder = (sequencer.name, sequencer.token)
    if dialect == "postgresql":
        return Statement(f"SELECT {_function_prefix()}check(%s, %s)", holder)
    if dialect == "mysql":
        return Statement("CALL fencelock_leave(%s, %s)", holder)
    return Statement("INSERT INTO fencelock_leave VALUES (%s, %s)", holder)


def _function_prefix() -> str:
    """Return how the names of the fence's functions begin in PostgreSQL."""
    schema = os.environ.get("FENCELOCK_SQL_SCHEMA") or "fencelock"
    if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", schema):
        raise ValueError(
            f"FENCELOCK_SQL_SCHEMA is {schema!r}: want up to 63 lowercase letters,"
            " digits and underscores"
        )
    return "fencelock." if schema == "fencelock" else f'"{schema}".fencelock_'


def _original(error: BaseException) -> BaseException:
    """Return the driver's error, which we, SQLAlchemy or Django may have wrapped."""
    if isinstance(error, FencelockError) and error.__cause__:
        return _original(error.__cause__)
    if type(error).__module__.startswith("django."):
        return error.__cause__ or error
    return getattr(error, "orig", None) or error


def _message(error: BaseException) -> str:
    texts = (arg for arg in _original(error).args if isinstance(arg, str))
    return next(texts, "").partition("\n")[0]


def _state(error: BaseException) -> str:
    """Return PostgreSQL's SQLSTATE, or the name of SQLite's error."""
    names = ("sqlstate", "pgcode", "sqlite_errorname")
    states = (getattr(_original(error), name, None) for name in names)
    return next(filter(None, states), "")


def refusal_code(error: BaseException) -> str | None:
    """Return the code of the fence's refusal, if an error is one."""
    found = re.search(r"fencelock (FL\d{3}): ", _message(error))
    return found[1] if found else None


def is_busy(error: BaseException) -> bool:
    """Report whether SQLite has given up waiting for another transaction."""
    return _state(error).startswith("SQLITE_BUSY")


def is_refused_commit(error: BaseException) -> bool:
    """Report whether the error of a commit proves that nothing was written."""
    refusals = (*_POSTGRESQL_REFUSED_COMMITS, "SQLITE_CONSTRAINT", "SQLITE_BUSY")
    # psycopg sends no COMMIT while a nested transaction is open.
    unsent = type(error).__name__ == "OutOfOrderTransactionNesting"
    return unsent or _state(error).startswith(refusals)


def fence_level(stale: StaleError) -> int:
    """Return the token that a refusal names, or 0 if it names none, as in SQLite."""
    found = re.search(r"the (?:fence|floor) is at (\d+)", str(stale))
    return int(found[1]) if found else 0


def translate(error: BaseException) -> FencelockError | None:
    """Translate a driver's error, if it explains why the fence was not passed."""
    if isinstance(error, FencelockError):
        return None

    text = _message(error)
    if code := refusal_code(error):
        reason = text.partition(f"{code}: ")[2]
        if code in ("FL001", "FL002", CROSSED):
            return StaleError(reason)
        if code == "FL008":
            return FenceLostError(reason)
        return FenceError(AUTOCOMMIT if code == NOT_FENCED else reason)

    deadlock = _original(error).args[:1] == (_MYSQL_DEADLOCK,)
    if deadlock or _state(error) in _POSTGRESQL_CONFLICTS:
        return ConflictError(f"the fence has stayed busy, so try again later: {text}")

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
