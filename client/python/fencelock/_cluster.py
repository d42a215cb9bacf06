"""Hedged requests to the members of one cluster.

Every request of the protocol is safe to duplicate. So a request goes to the member that
answered last, and also to the next one if that fails or is slow. The first answer
counts.
"""

import asyncio
import itertools
import ssl

from ._engine import engine, logger
from ._errors import FencelockError, TLSError, UnavailableError
from ._http import Pool, Request, Response
from ._settings import Endpoint, Settings

# In seconds. A member that hangs costs a request HEDGE_DELAY, and a long poll
# PROBE_INTERVAL + PROBE_TIMEOUT.
HEDGE_DELAY = 0.4
MAX_HEDGE_DELAY = 4.0
PROBE_INTERVAL = 0.4
PROBE_TIMEOUT = 0.7
RETRY_DELAY = 0.05  # after all members have failed
MAX_RETRY_DELAY = 0.5

# A burst of thousands of requests would be slow enough to be hedged, and use up the
# process's file descriptors. So only a few are admitted at a time. One that takes long
# gives up its slot, and a long poll does so early. Long polls have slots of their own,
# so that they delay no holder.
SLOTS = 32
POLL_SLOT_TIME = 0.2


class _Member(Pool):
    def __init__(self, endpoint: Endpoint, settings: Settings) -> None:
        super().__init__(endpoint, settings)
        self.cluster_id: str | None = None
        self.polls = 0  # long polls in flight
        self._probing: asyncio.Task[None] | None = None

    async def identify(self) -> None:
        request = Request("identify the cluster", "GET", "cluster", login=False)
        self.cluster_id = str((await self.send(request)).field("id"))

    def silence(self) -> asyncio.Task[None]:
        """Return a task that ends when the member stops answering, or has no polls.

        A long poll cannot tell a busy lock from a hung member. All polls share one
        probe.
        """
        if self._probing is None or self._probing.done():
            self._probing = engine().spawn(self._probe())
        return self._probing

    async def _probe(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL)
            if not self.polls:
                return
            async with asyncio.timeout(PROBE_TIMEOUT):
                await self.identify()


class Cluster:
    """The members, in the order in which they are tried."""

    def __init__(self, settings: Settings) -> None:
        self._members = [_Member(endpoint, settings) for endpoint in settings.endpoints]
        self._surveying = asyncio.Lock()
        self._slots = asyncio.Semaphore(SLOTS)
        self._poll_slots = asyncio.Semaphore(SLOTS)
        self._id: str | None = None
        self.reached = False  # a member has answered at some time
        self.failure: Exception | None = None  # the latest, unless an answer came since

    def close_idle(self) -> None:
        for member in self._members:
            member.close_idle()

    async def require_one(self) -> None:
        """Refuse endpoints of two clusters, each of which would grant the same lock."""
        if len(self._members) == 1:
            return
        async with self._surveying:
            if self._ids() != {self._id}:  # ask again: a restored cluster has a new ID
                await self._survey()
            if len(self._ids()) > 1:
                found = ", ".join(
                    f"{m.endpoint}: {m.cluster_id}" for m in self._members
                )
                raise FencelockError(
                    f"the endpoints lead to two clusters ({found}): list only one"
                )

    async def note_session(self, cluster_id: str | None) -> None:
        """Check the cluster that has opened a session, which may be a new one."""
        if cluster_id and cluster_id != self._id:
            self._adopt(cluster_id)
            await self.require_one()

    def _adopt(self, cluster_id: str | None) -> None:
        if self._id and self._id != cluster_id:
            logger.error(
                "the cluster has been replaced by a new or restored one (%s, now %s):"
                " check that its records and users are there",
                self._id,
                cluster_id,
            )
        self._id = cluster_id

    def _ids(self) -> set[str]:
        return {member.cluster_id for member in self._members if member.cluster_id}

    async def _survey(self) -> None:
        """Ask all members. One that is slow is checked before its first request."""
        for member in self._members:
            member.cluster_id = None
        tasks = [engine().spawn(member.identify()) for member in self._members]
        try:
            done, pending = await asyncio.wait(
                tasks, timeout=MAX_HEDGE_DELAY, return_when=asyncio.FIRST_COMPLETED
            )
            if done and pending:
                await asyncio.wait(pending, timeout=HEDGE_DELAY)
        finally:
            for task in tasks:
                task.cancel()
        self._members.sort(key=lambda member: member.cluster_id is None)
        if len(self._ids()) == 1:
            self._adopt(self._members[0].cluster_id)

    async def send(self, request: Request) -> Response:
        """Return the first response that is not a server's failure.

        It keeps trying until it is cancelled, and logs once if all members have failed.
        It raises TLSError only if no member has ever answered.
        """
        if request.urgent:
            return await self._hedge(request)
        async with self._poll_slots if request.wait else self._slots:
            hedging = engine().spawn(self._hedge(request))
            try:
                slot_time = POLL_SLOT_TIME if request.wait else HEDGE_DELAY
                await asyncio.wait([hedging], timeout=slot_time)
            except asyncio.CancelledError:
                hedging.cancel()
                raise
        return await hedging

    async def _hedge(self, request: Request) -> Response:
        members = list(self._members)
        attempts: dict[asyncio.Future[Response], _Member] = {}  # the oldest first
        failures: dict[_Member, BaseException] = {}  # the latest of each member
        try:
            for count in itertools.count():
                rounds, index = divmod(count, len(members))
                backoff = 2 ** min(rounds, 10)
                if count == max(len(members), 2):
                    logger.warning("%s: %s; retrying", request.purpose, request.failure)
                if len(attempts) > 2 * len(members):
                    oldest = next(iter(attempts))
                    oldest.cancel()
                    del attempts[oldest]

                member = members[index]
                attempts[engine().spawn(self._attempt(member, request))] = member
                delay = request.wait + min(HEDGE_DELAY * backoff, MAX_HEDGE_DELAY)
                events: list[asyncio.Future[Response] | asyncio.Future[None]] = [
                    *attempts
                ]
                if request.wait and len(attempts) < len(members):
                    events.append(member.silence())
                await asyncio.wait(events, timeout=delay, return_when="FIRST_COMPLETED")

                failure: BaseException | None = None
                for attempt in [attempt for attempt in attempts if attempt.done()]:
                    sender = attempts.pop(attempt)
                    failure = attempt.exception()
                    if failure is None:
                        request.answered = True
                        self._note_answer(sender, hedged=sender is not members[0])
                        return attempt.result()
                    failures[sender] = failure
                if not failure:  # any other failure says more
                    failures.setdefault(member, TimeoutError("no answer"))
                self._note_failures(request, failures)
                if failure and index == len(members) - 1:
                    await asyncio.sleep(min(RETRY_DELAY * backoff, MAX_RETRY_DELAY))
            raise AssertionError("unreachable")
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def _attempt(self, member: _Member, request: Request) -> Response:
        member.polls += bool(request.wait)
        try:
            if len(self._members) > 1:
                if member.cluster_id is None:
                    await member.identify()
                self._id = self._id or member.cluster_id
                if member.cluster_id != self._id:
                    raise FencelockError("it belongs to another cluster")
            response = await member.send(request)
        finally:
            member.polls -= bool(request.wait)
        if response.status >= 500 and response.problem != "full":
            raise response.error()
        return response

    def _note_answer(self, member: _Member, hedged: bool) -> None:
        self.reached = True
        self.failure = None
        if hedged:
            self._members.remove(member)
            self._members.insert(0, member)

    def _note_failures(
        self, request: Request, failures: dict[_Member, BaseException]
    ) -> None:
        text = "; ".join(f"{m.endpoint}: {error}" for m, error in failures.items())
        errors = list(failures.values())
        request.failure = UnavailableError(text)
        request.failure.__cause__ = errors[0]
        self.failure = request.failure

        refusals = [error for error in errors if _is_tls_refusal(error)]
        failed = [error for error in errors if not isinstance(error, TimeoutError)]
        if refusals and len(failed) == len(self._members) and not self.reached:
            raise TLSError(
                f"{text}: check the URLs' scheme, and the ssl_context,"
                " FENCELOCK_TLS_DIR, or FENCELOCK_CLIENT_CACERT, _CERT and _KEY"
            ) from refusals[0]


def _is_tls_refusal(error: BaseException) -> bool:
    """Tell a refused handshake from a connection that has merely broken."""
    return isinstance(error, ssl.SSLError) and error.errno == ssl.SSL_ERROR_SSL
