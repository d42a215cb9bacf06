"""The locks of an update, which it takes only once it needs them.

The function's first read may try them, but never waits for them: the function may hold
something that their holder needs, such as a connection from a pool. The update waits only
between two runs.

That read may run in another thread or task than the update, and may be canceled while
others wait behind it. So the engine takes the locks, in a task that lasts as long as the
update. It does so on behalf of the update's caller, whose blocks decide whether the update
would wait for itself.
"""

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Sequence

from . import _claim
from ._acquisition import Acquisition, _enclosing, _Entry
from ._claim import Claim
from ._engine import Engine, Lifetime, current_caller
from ._errors import FenceError, FencelockError
from ._multi import MultiAcquisition
from ._session import Sessions
from ._settings import Options


class UpdateLocks:
    """Create it in the caller's thread or task, and always call abandon in the end.

    options returns those of each lock, with what is left of the timeout. blocking says
    whether the caller's thread stands still during a wait.
    """

    def __init__(
        self,
        engine: Engine,
        sessions: Sessions,
        options: Callable[[], Sequence[Options]],
        blocking: bool,
    ) -> None:
        self._engine = engine
        self._sessions = sessions
        self._options = options
        self._blocking = blocking
        self._caller = current_caller()
        self._enclosing = _enclosing.get()

        self._lifetime = Lifetime()
        self._trying: asyncio.Task[None] | None = None
        self._steps: list[Acquisition] = []
        self.claims: Sequence[Claim] = ()  # in the order of options, once all are held

    async def try_take(self) -> Sequence[Claim]:
        """Take all the locks without waiting, or none. Only the first call tries."""
        if self._trying is None:
            self._trying = self._engine.spawn(self._lifetime.run(self._try))
        await asyncio.wait([self._trying])  # which a cancellation leaves running
        self._trying.result()
        return self.claims

    async def take(self) -> Sequence[Claim]:
        """Take the locks as lock_all does, unless they are held already."""
        if self._trying:
            await self.try_take()
        if not self.claims:
            await self._lifetime.run(lambda: self._take(self._options()))
        return self.claims

    async def _try(self) -> None:
        options = [dataclasses.replace(each, timeout=0) for each in self._options()]
        with contextlib.suppress(FencelockError):  # take meets a lasting error again
            await self._take(options)

    async def _take(self, options: Sequence[Options]) -> None:
        _enclosing.set(self._enclosing)  # only in this task
        sessions = self._sessions
        claims: dict[str, Claim] = {}

        with MultiAcquisition(lambda: sessions, options)._entering() as steps:
            for step in steps:
                claim = claims[step._options.name] = Claim(sessions, step._options)
                step._entry = _Entry(claim, sessions, *self._caller)
                self._steps.append(step)
                await step._register(step._entry, self._blocking)()

        self.claims = [claims[each.name] for each in options]

    async def release(self) -> None:
        """Release the claims, and wait a while until that has taken effect.

        It reports no loss, which must not replace the update's outcome.
        """
        releases = [claim.release() for claim in self.claims]
        await asyncio.wait(releases, timeout=_claim.RELEASE_TIMEOUT)

    def abandon(self) -> None:
        """End the wait for the locks, and release them in the background."""
        if self._engine.is_running():
            self._engine.soon(self._end)

    def _end(self) -> None:
        self._lifetime.end(
            FenceError(
                "the update has ended: await all work with its tx inside its function"
            )
        )
        for step in self._steps:
            step._abandon()
