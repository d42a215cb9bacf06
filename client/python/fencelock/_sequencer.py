"""The text that identifies one acquisition of a lock."""

import dataclasses
import re
import urllib.parse
from typing import TypeVar

from ._errors import FenceError
from ._transaction import Transaction

T = TypeVar("T")

MAX_TOKEN = 2**63 - 1
_UNESCAPED = bytes(byte for byte in range(0x21, 0x7F) if byte not in b"%#")


@dataclasses.dataclass(frozen=True, order=True)
class Sequencer:
    """A lock's name and a token. ``str`` gives its text: ``accounts/42#1234``."""

    name: str
    token: int

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not self.name:
            raise ValueError("a sequencer needs the name of a lock")
        if type(self.token) is not int or not 0 < self.token <= MAX_TOKEN:
            raise ValueError(f"a token is an integer from 1 to {MAX_TOKEN}")

    def __str__(self) -> str:
        return f"{urllib.parse.quote(self.name, safe=_UNESCAPED)}#{self.token}"

    def transaction(self, db: T, *, model: type | None = None) -> Transaction[T]:
        """Return a transaction behind the fence: see ``fencelock.transaction``."""
        return Transaction(db, [self], [], model)

    @classmethod
    def parse(cls, text: str | None, *, name: str) -> "Sequencer":
        """Parse a Fencing-Token header, which must belong to the lock with this name.

        Raises FenceError if it is missing, malformed, or of another lock.
        """
        token = (text or "").rpartition("#")[2]
        if re.fullmatch(r"[1-9][0-9]{0,18}", token) and int(token) <= MAX_TOKEN:
            sequencer = cls(name, int(token))
            if str(sequencer) == text:
                return sequencer
        raise FenceError(
            f"{text!r:.300} is not a sequencer of the exclusive lock {name!r}"
        )
