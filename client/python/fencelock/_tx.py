"""What the function of an update works with, and what update_once takes and returns."""

import dataclasses
import math
import re
from collections.abc import Coroutine
from typing import Any

from ._buffer import Buffer
from ._names import check_made_from_values, check_name
from ._records import Record, to_bytes

# The limits of a request, in bytes.
MAX_ID = 128
MAX_INPUT = 64 << 10
MAX_RESULT = 4 << 10

# The whole of what Python prints for an object without a text of its own. An input may be
# XML or prose, so this is narrower than the rule for names.
_DEFAULT_TEXT = re.compile(
    rb"""<(
        (\S+\ object|memory|(cy)?function\ \S+|(coroutine|(async_)?generator)\ object\ \S+)
            \ at\ 0x[0-9a-fA-F]+
        | (bound|built-in)\ method\ \S+\ of\ .+
        | built-in\ function\ \w+
        | class\ '\S+'
    )>""",
    re.VERBOSE,
)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Request:
    """A request that update_once applies once, however often it is repeated.

    id is any text of 1 to 128 bytes, such as ``str(uuid.uuid4())``. Whoever repeats the
    request must choose it before the first try, and keep it. lock is the one among the
    update's locks under which the ID is stored, and must be the same in each repeat.

    input has up to 64 KiB, and should contain all that the request asks for, such as the
    accounts and the amount. Only its digest is stored.

    An id that is made from None or an object raises ValueError, as a lock's name does. So
    does an input that is only an object's default text.

    remember is how many seconds the ID is kept at least. **A repeat after that time runs
    again.** There is no default, because each ID takes up space in the store until then.
    """

    id: str
    lock: str
    input: bytes | str
    remember: float

    def __post_init__(self) -> None:
        check_name(self.lock)

        if not isinstance(self.id, str):
            raise TypeError(
                f"a request's id must be a string, not {type(self.id).__name__}"
            )
        if not 1 <= (size := len(self.id.encode())) <= MAX_ID:
            raise ValueError(
                f"a request's id must have 1 to {MAX_ID} bytes, not {size}"
            )
        check_made_from_values(self.id, f"the request's id {self.id!r}")

        encoded = to_bytes("a request's input", self.input, MAX_INPUT)
        if _DEFAULT_TEXT.fullmatch(encoded):
            raise ValueError(
                f"the request's input {self.input!r:.80} is the default text of an object,"
                " and says nothing of what is asked for: pass its values, as in JSON"
            )

        if type(self.remember) is bool or not isinstance(self.remember, (int, float)):
            raise TypeError("remember must be a number of seconds")
        if not 0 < self.remember < math.inf:
            raise ValueError(
                f"remember must be a positive number of seconds, not {self.remember}"
            )


@dataclasses.dataclass(frozen=True)
class Outcome:
    """What has become of a request."""

    result: bytes
    """What the function has returned in the run that was committed. Text is in UTF-8."""

    repeat: bool
    """True if the result was already stored, so that this call has changed nothing."""


class _BaseTx:
    def __init__(self, buffer: Buffer, name: str) -> None:
        self._buffer = buffer
        self._name = buffer.parse_name(name)

    def __repr__(self) -> str:
        return f"<fencelock.{type(self).__name__} {self._name}>"

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    def put(self, key: str, value: bytes | str) -> None:
        """Set a record's value, once the update's function has returned.

        It sends nothing, so it is never awaited. A key has 1 to 1,024 bytes. An update may
        change up to 100 records, whose values add up to at most 1 MiB. Anything else
        raises TypeError or ValueError.
        """
        self._buffer.change(self._name, key, value, delete=False)

    def delete(self, key: str) -> None:
        """Delete a record, if it exists, once the update's function has returned."""
        self._buffer.change(self._name, key, b"", delete=True)


class Tx(_BaseTx):
    """The records of one lock within an update, until its function returns.

    Reads see one consistent snapshot, plus the update's own changes. If a method raises
    an error, nothing is committed, even if the function catches it.
    """

    def get(self, key: str) -> bytes | None:
        """Read a record. Return None if there is none."""
        return self._buffer.wait(self._buffer.get(self._name, key))

    def list(self, prefix: str = "") -> list[Record]:
        """Read the records whose keys begin with prefix, sorted by key."""
        return self._buffer.wait(self._buffer.scan(self._name, prefix))


class AsyncTx(_BaseTx):
    """Like Tx, for a coroutine function.

    Await each get and list before the function returns. Otherwise the update raises
    FenceError, and commits nothing.
    """

    def get(self, key: str) -> Coroutine[Any, Any, bytes | None]:
        """Read a record. The result is None if there is none."""
        return self._buffer.wait_async(self._buffer.get(self._name, key))

    def list(self, prefix: str = "") -> Coroutine[Any, Any, list[Record]]:
        """Read the records whose keys begin with prefix, sorted by key."""
        return self._buffer.wait_async(self._buffer.scan(self._name, prefix))


class Txs:
    """A Tx for each lock of an update. All see the same snapshot, and commit together."""

    def __init__(self, buffer: Buffer) -> None:
        self._buffer = buffer

    def of(self, name: str) -> Tx:
        """Return the Tx of a lock. Any other name fails the update with ValueError."""
        return Tx(self._buffer, name)


class AsyncTxs:
    """Like Txs, for a coroutine function."""

    def __init__(self, buffer: Buffer) -> None:
        self._buffer = buffer

    def of(self, name: str) -> AsyncTx:
        """Return the AsyncTx of a lock: see ``Txs.of``."""
        return AsyncTx(self._buffer, name)
