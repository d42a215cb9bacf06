"""What the function of an update works with, and what update_once takes and returns."""

import dataclasses
import math
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, NamedTuple

from ._names import check_name

if TYPE_CHECKING:
    from ._update import Attempt

# The limits of a request, in bytes.
MAX_ID = 128
MAX_INPUT = 64 << 10
MAX_RESULT = 4 << 10


class Record(NamedTuple):
    """A record, and the name of the lock that it is behind."""

    lock: str
    key: str
    value: bytes


@dataclasses.dataclass(frozen=True, kw_only=True)
class Request:
    """A request that update_once applies once, however often it is repeated.

    id is any text of 1 to 128 bytes, such as ``str(uuid.uuid4())``. Whoever repeats the
    request must choose it before the first try, and keep it. lock is the one among the
    update's locks under which the ID is stored, and must be the same in each repeat.

    input has up to 64 KiB, and should contain all that the request asks for, such as the
    accounts and the amount. Only its digest is stored.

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

        to_bytes("a request's input", self.input, MAX_INPUT)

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


def to_bytes(what: str, value: object, limit: int) -> bytes:
    """Return bytes, or text in UTF-8, or raise TypeError or ValueError."""
    if isinstance(value, str):
        value = value.encode()
    if not isinstance(value, bytes):
        raise TypeError(f"{what} must be bytes or a string, not {type(value).__name__}")
    if len(value) > limit:
        raise ValueError(f"{what} must have at most {limit} bytes, not {len(value)}")
    return value


class _BaseTx:
    def __init__(self, attempt: Attempt[Any], name: str) -> None:
        self._attempt = attempt
        self._name = attempt.parse_name(name)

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
        self._attempt.change(self._name, key, value, delete=False)

    def delete(self, key: str) -> None:
        """Delete a record, if it exists, once the update's function has returned."""
        self._attempt.change(self._name, key, b"", delete=True)


class Tx(_BaseTx):
    """The records of one lock within an update, until its function returns.

    Reads see one consistent snapshot, plus the update's own changes. If a method raises
    an error, nothing is committed, even if the function catches it.
    """

    def get(self, key: str) -> bytes | None:
        """Read a record. Return None if there is none."""
        return self._attempt.wait(self._attempt.get(self._name, key))

    def list(self, prefix: str = "") -> list[Record]:
        """Read the records whose keys begin with prefix, sorted by key."""
        return self._attempt.wait(self._attempt.scan(self._name, prefix))


class AsyncTx(_BaseTx):
    """Like Tx, for a coroutine function.

    Await each get and list before the function returns. Otherwise the update raises
    FenceError, and commits nothing.
    """

    def get(self, key: str) -> Coroutine[Any, Any, bytes | None]:
        """Read a record. The result is None if there is none."""
        return self._attempt.wait_async(self._attempt.get(self._name, key))

    def list(self, prefix: str = "") -> Coroutine[Any, Any, list[Record]]:
        """Read the records whose keys begin with prefix, sorted by key."""
        return self._attempt.wait_async(self._attempt.scan(self._name, prefix))


class Txs:
    """A Tx for each lock of an update. All see the same snapshot, and commit together."""

    def __init__(self, attempt: Attempt[Any]) -> None:
        self._attempt = attempt

    def of(self, name: str) -> Tx:
        """Return the Tx of a lock. Any other name fails the update with ValueError."""
        return Tx(self._attempt, name)


class AsyncTxs:
    """Like Txs, for a coroutine function."""

    def __init__(self, attempt: Attempt[Any]) -> None:
        self._attempt = attempt

    def of(self, name: str) -> AsyncTx:
        """Return the AsyncTx of a lock: see ``Txs.of``."""
        return AsyncTx(self._attempt, name)
