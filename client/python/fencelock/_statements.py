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
    READ = (
        r"(SELECT|VALUES|TABLE|LOCK|DESCRIBE|FETCH|MOVE|CLOSE)\b"
        r'|DECLARE\s[\w\s"]*\bCURSOR\s[\w\s]*\bFOR\b'
        r"|WITH\b(?!.*\b(INSERT|UPDATE|DELETE|MERGE|INTO)\b)"
    )
    WRITE = r""


_PREAMBLE = re.compile(  # MySQL runs what is in a comment that begins with "!"
    r"([\s(]|/\*(?!M?!).*?\*/|(--|#)[^\n]*|SET\s+STATEMENT\b.*?\bFOR\b)*",
    re.IGNORECASE | re.DOTALL,
)
# Words in these do not write. Such a literal cannot span the parenthesis or the comment
# that precedes a real write, even if its quotes are paired wrongly.
_HARMLESS = re.compile(r"'[\w %.:-]*'|\bFOR( NO KEY)? UPDATE\b", re.IGNORECASE)
_LATER_WRITE = re.compile(r";\s*(INSERT INTO|UPDATE \S+ SET|DELETE FROM)\b", re.I)
_MYSQL_TEXT = re.compile(  # a name is kept; literals and comments are not
    r"""(`[^`]*`)|'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|"""
    r"/\*(?!M?!).*?\*/|(?:#|--\s)[^\n]*",
    re.DOTALL,
)
_MYSQL_END = re.compile(r"(COMMIT|ROLLBACK)\b", re.IGNORECASE)
_MYSQL_CONTINUES = re.compile(
    r"(SELECT|INSERT|UPDATE|DELETE|REPLACE|WITH|VALUES|CALL|DO|SHOW|EXPLAIN|DESCRIBE|DESC"
    r"|USE|SIGNAL|SAVEPOINT|RELEASE|LOAD\s+(DATA|XML)"
    r"|(CREATE(\s+OR\s+REPLACE)?|DROP)\s+TEMPORARY\s+TABLE"
    r"|SET(?!\s+(PASSWORD|DEFAULT|STATEMENT)\b|.*\bautocommit\b))\b",
    re.IGNORECASE | re.DOTALL,
)
_PATTERNS = {kind: re.compile(kind.value, re.IGNORECASE | re.DOTALL) for kind in Kind}


def _text(sql: object) -> str:
    text = sql.decode("latin-1") if isinstance(sql, bytes | bytearray) else str(sql)
    return _PREAMBLE.sub("", text, count=1)


def savepoint_of(sql: object) -> str:
    """Return the name in a statement that sets a savepoint, or rolls back to one."""
    found = re.search(r"\b(?:TO\s+SAVEPOINT|TO|SAVEPOINT)\W+(\w+)", _text(sql), re.I)
    return found[1].lower() if found else ""


def may_commit_in_mysql(sql: object) -> bool:
    """Report whether MySQL might end the open transaction without being told to."""
    parts = map(_text, _MYSQL_TEXT.sub(r"\1 ", _text(sql)).split(";"))
    statements = [part for part in parts if part]
    if len(statements) == 1 and _MYSQL_END.match(statements[0]):
        return False
    return not all(map(_MYSQL_CONTINUES.match, statements))


def kind_of(sql: object) -> Kind:
    text = _text(sql)
    if _LATER_WRITE.search(text):
        return Kind.WRITE
    if text[:4].upper() == "WITH":
        text = _HARMLESS.sub(" ", text)
    return next(kind for kind, pattern in _PATTERNS.items() if pattern.match(text))
