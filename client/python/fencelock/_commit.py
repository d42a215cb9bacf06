"""The commit of an update, from its first attempt until its outcome is decided.

A commit has a number in a session, so at most one of its attempts is applied, and a
repeat learns whether one was. That holds until a later request uses the same
deduplication slot, so the commit keeps the slot to itself until it is decided. If its
caller leaves before that, it becomes pending (_pending).
"""

from collections.abc import Sequence

from . import _clock
from ._claim import NOT_HELD
from ._cluster import MAX_RETRY_DELAY, RETRY_DELAY
from ._engine import engine
from ._errors import FencelockError, UncertainError
from ._http import Request, Response
from ._pending import PendingCommit
from ._records import is_refusal
from ._session import Session, Sessions

# What a proxy answers when it has given up waiting. The member may have the request.
TIMED_OUT = 408, 499


class Commit:
    """One commit. The session must have a slot to reserve, and send must follow at once."""

    def __init__(
        self,
        sessions: Sessions,
        session: Session,
        names: Sequence[str],
        request: Request,
    ) -> None:
        self._sessions = sessions
        self._session = session
        self._names = names
        self._request = request
        self._number = session.dedup_slots.reserve()
        request.query = {"session": session.id, "request": self._number}

    async def send(self) -> Response | None:
        """Return 204 or a final refusal, or None if the session ended before any attempt.

        Every other outcome raises UncertainError.
        """
        session, request = self._session, self._request
        decided = False
        session.committing += 1
        try:
            try:
                response = await session.lifetime.run(self._answer)
            except FencelockError as error:
                if request.attempts:
                    raise self._uncertain(error) from error
                if not session.lifetime.error:
                    raise
                return None

            # A refusal says nothing about other attempts. The commit that fills the store
            # is refused although it is applied, but it cannot be applied later.
            refused = is_refusal(response) or response.problem == "full"
            decided = self._decides(response) or request.attempts == 1 and refused
            if decided and response.problem not in ("gone", "full"):
                return response
            raise self._uncertain(response.detail)
        finally:
            session.committing -= 1
            session.used = _clock.now()
            if decided or not request.attempts:
                session.dedup_slots.free(self._number)
            else:
                pending = PendingCommit(self._names)
                deciding = self._sessions.lifetime.run(lambda: self._decide(pending))
                self._sessions.pending.add(pending, engine().spawn(deciding))

    async def _answer(self) -> Response:
        """Repeat the commit until the answer is not a failure or a timeout."""
        while True:
            response = await self._sessions.cluster.send(self._request)
            if response.status not in TIMED_OUT:
                return response
            await _clock.sleep(RETRY_DELAY)

    def _decides(self, response: Response) -> bool:
        """Report whether this answer shows that no attempt can be applied any more."""
        if response.problem == "gone":
            # If the session has really ended, its renewal tells the holders.
            self._session.retired = True
        final = "moved", "gone", *NOT_HELD
        return response.status == 204 or response.problem in final

    async def _decide(self, pending: PendingCommit) -> None:
        while True:
            ended = not self._session.is_alive()
            response = await self._answer()
            if self._decides(response) or ended:
                self._session.dedup_slots.free(self._number)
                return

            # If the refusals go on, only the end of the session decides the commit.
            self._session.retired = True
            pending.refusal = response.detail
            await self._session.close_if_idle()
            await _clock.sleep(MAX_RETRY_DELAY)

    def _uncertain(self, reason: object) -> UncertainError:
        return UncertainError(
            f"the {self._request.purpose} may have been applied: read before you repeat"
            f" it, unless it has a request ID ({reason})"
        )
