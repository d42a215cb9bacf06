"""What a block gets: a held lock, for threads or for asyncio."""

import asyncio
import contextlib
import uuid

from . import _fence
from ._claim import Claim
from ._drivers import Transaction
from ._engine import Caller
from ._errors import FenceError, LostError
from ._records import Records, encode
from ._sequencer import Sequencer


class _LostEvent:
    def __init__(self, claim: Claim) -> None:
        self._claim = claim

    def is_set(self) -> bool:
        """Report whether the lock is lost or released, without asking the cluster."""
        try:
            self._claim.check()
        except LostError:
            return True
        return False

    async def _wait(self, timeout: float | None) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._claim.life.wait()


class LostEvent(_LostEvent):
    """Set once a lock is lost or released. It reads like a ``threading.Event``."""

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for at most timeout seconds, and return ``is_set()``."""
        if not self.is_set():
            self._claim.engine.call(lambda: self._wait(timeout))
        return self.is_set()


class AsyncLostEvent(_LostEvent):
    """Set once a lock is lost or released. It reads like an ``asyncio.Event``."""

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait for at most timeout seconds, and return ``is_set()``."""
        if not self.is_set():
            await self._claim.engine.call_async(lambda: self._wait(timeout))
        return self.is_set()


class BaseLock:
    """What Lock and AsyncLock have in common. Threads and tasks may share a lock."""

    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self._records = Records(claim)
        # The transactions that have passed the fence, by thread and task.
        self._transactions: dict[Caller, list[Transaction]] = {}

    def __repr__(self) -> str:
        return f"<fencelock.{type(self).__name__} {self._claim.sequencer}>"

    @property
    def name(self) -> str:
        return self._claim.options.name

    @property
    def sequencer(self) -> Sequencer:
        """The name and the token. Shared locks and permits raise FenceError."""
        if self._claim.options.mode():
            raise FenceError(
                f"{self.name!r} is held together with others, so it has no token and no"
                " fence: take an exclusive lock to write"
            )
        return Sequencer.parse(self._claim.sequencer, name=self.name)

    @property
    def token(self) -> int:
        """The fencing token, which is higher for every later holder."""
        return self.sequencer.token

    @property
    def headers(self) -> dict[str, str]:
        """The headers for one request to a fenced service. Read it anew for each.

        It raises LostError like check.
        """
        return {
            "Fencing-Token": str(self._held_sequencer()),
            "Fencing-Request": uuid.uuid4().hex,
        }

    def check(self) -> None:
        """Raise LostError if the lock is released, lost, or may have expired.

        It does not ask the cluster. The lock can be lost a moment later: only a fence
        protects a write.
        """
        self._claim.check()

    def _held_sequencer(self) -> Sequencer:
        self.check()
        return self.sequencer


class Lock(BaseLock):
    """A lock that a ``with`` block holds."""

    @property
    def lost(self) -> LostEvent:
        """The event that is set when the lock is lost or released."""
        self._claim.check_process()
        return LostEvent(self._claim)

    def get(self, key: str) -> bytes | None:
        """Read a record behind the fence. Return None if there is none."""
        self._held_sequencer()
        return self._claim.engine.call(lambda: self._records.get(key))

    def put(self, key: str, value: bytes | str) -> None:
        """Write a record of up to 1 MiB behind the fence, exactly once.

        After UncertainError, or an interruption, it may have been applied. After any
        other error, it was not.
        """
        self._held_sequencer()
        encoded = encode(value)
        self._claim.engine.call(lambda: self._records.put(key, encoded))

    def delete(self, key: str) -> None:
        """Delete a record, if it exists. The errors are those of put."""
        self._held_sequencer()
        self._claim.engine.call(lambda: self._records.put(key, None))

    def fence(self, connection: object, *, schema: str | None = None) -> _fence.Fence:
        """Fence the connection's current transaction: see ``fencelock.fence``."""
        return _fence.fence(connection, self, schema=schema)


class AsyncLock(BaseLock):
    """A lock that an ``async with`` block holds. Its methods are those of Lock."""

    @property
    def lost(self) -> AsyncLostEvent:
        """The event that is set when the lock is lost or released."""
        self._claim.check_process()
        return AsyncLostEvent(self._claim)

    async def get(self, key: str) -> bytes | None:
        """Read a record behind the fence. Return None if there is none."""
        self._held_sequencer()
        return await self._claim.engine.call_async(lambda: self._records.get(key))

    async def put(self, key: str, value: bytes | str) -> None:
        """Write a record of up to 1 MiB behind the fence, exactly once.

        After UncertainError, or a cancellation, it may have been applied. After any
        other error, it was not.
        """
        self._held_sequencer()
        encoded = encode(value)
        await self._claim.engine.call_async(lambda: self._records.put(key, encoded))

    async def delete(self, key: str) -> None:
        """Delete a record, if it exists. The errors are those of put."""
        self._held_sequencer()
        await self._claim.engine.call_async(lambda: self._records.put(key, None))

    def fence(
        self, connection: object, *, schema: str | None = None
    ) -> _fence.AsyncFence:
        """Fence the connection's current transaction: see ``fencelock.fence_async``."""
        return _fence.fence_async(connection, self, schema=schema)
