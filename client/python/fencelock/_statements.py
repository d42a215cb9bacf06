"""What a statement does, as far as its first words tell. An unknown one is a write."""

import enum
import re


class Kind(enum.Enum):
    """The kinds of statement, with their patterns. The first that matches counts."""

    COMMIT = r"(COMMIT|END)\b"
    ROLLBACK_TO = r"ROLLBACK\b[\w\s]*\bTO\b"
    ROLLBACK = r"(ROLLBACK|ABORT)\b"
    SAVEPOINT = r"SAVEPOINT\b"
    # It sets up a connection or a transaction, or is one of the fence's own.
    CONTROL = (
        r"(BEGIN|START|RELEASE|SET|SHOW|PRAGMA)\b|$"
        r"|SELECT\s+(1$|@@|VERSION\(\)|set_config\(|'fencelock:)"
        r'|[\w ."]*\bfencelock[._](advance|check|pass|leave)\b'
        r"|SELECT stem \|\| passes FROM main\.fencelock_fence\b"
    )
    READ = r"SELECT\b|WITH\b(?!.*\b(INSERT|UPDATE|DELETE|MERGE)\b)"
    WRITE = r""


_PREAMBLE = re.compile(r"([\s(]|/\*.*?\*/|--[^\n]*)*", re.DOTALL)
_LATER_WRITE = re.compile(r";\s*(INSERT INTO|UPDATE \S+ SET|DELETE FROM)\b", re.I)
_IMPLICIT_COMMIT = re.compile(
    r"(?!(CREATE(\s+OR\s+REPLACE)?|DROP)\s+TEMPORARY\b|BEGIN\s+NOT\b)"
    r"(ALTER|CREATE|DROP|RENAME|TRUNCATE|GRANT|REVOKE|LOCK|FLUSH|RESET|OPTIMIZE|REPAIR"
    r"|CHECK|BEGIN|START|ANALYZE\s+(\w+\s+)?TABLES?"
    r"|SET\s[\w\s@.]*\bautocommit\s*=\s*(1|ON|TRUE))\b",
    re.IGNORECASE,
)
_PATTERNS = {kind: re.compile(kind.value, re.IGNORECASE | re.DOTALL) for kind in Kind}


def _text(sql: object) -> str:
    text = sql.decode("latin-1") if isinstance(sql, bytes | bytearray) else str(sql)
    return _PREAMBLE.sub("", text, count=1)


def savepoint_of(sql: object) -> str:
    """Return the name in a statement that sets a savepoint, or rolls back to one."""
    found = re.search(r"\b(?:TO\s+SAVEPOINT|TO|SAVEPOINT)\W+(\w+)", _text(sql), re.I)
    return found[1].lower() if found else ""


def commits_in_mysql(sql: object) -> bool:
    """Report whether MySQL commits the open transaction before it runs a statement."""
    return bool(_IMPLICIT_COMMIT.match(_text(sql)))


def kind_of(sql: object) -> Kind:
    text = _text(sql)
    if _LATER_WRITE.search(text):
        return Kind.WRITE
    return next(kind for kind, pattern in _PATTERNS.items() if pattern.match(text))
