"""A sequencer as a plain value, which is all that a transaction needs.

The public Sequencer can also start a transaction, so it is defined a layer above.
"""

import dataclasses
import urllib.parse

from ._names import check_name

MAX_TOKEN = 2**63 - 1
_UNESCAPED = bytes(byte for byte in range(0x21, 0x7F) if byte != ord("%"))


@dataclasses.dataclass(frozen=True, order=True)
class BaseSequencer:
    """A lock's name and a valid token."""

    name: str
    token: int

    def __post_init__(self) -> None:
        check_name(self.name)
        if type(self.token) is not int or not 0 < self.token <= MAX_TOKEN:
            raise ValueError(f"a token is an integer from 1 to {MAX_TOKEN}")

    def __str__(self) -> str:
        return f"{urllib.parse.quote(self.name, safe=_UNESCAPED)}#{self.token}"
