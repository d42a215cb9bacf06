"""The members that the endpoints lead to: one for each address of each host."""

import _thread
import asyncio
import concurrent.futures
import ipaddress
import socket
from collections.abc import Iterator

from ._engine import engine
from ._http import Pool
from ._settings import Endpoint, Settings


class Member(Pool):
    """One address of an endpoint, and what is known about it."""

    def __init__(
        self, endpoint: Endpoint, address: str | None, settings: Settings
    ) -> None:
        super().__init__(endpoint, address, settings)
        self.cluster_id: str | None = None
        self.api = 0  # the level of its HTTP API, as of its last identification
        self.namespace_problem: str | None = "it has not told its namespace yet"
        self.polls = 0  # long polls in flight
        self.probing: asyncio.Task[None] | None = None
        self.surveying: asyncio.Task[None] | None = None

    def too_old(self, answer: str) -> str:
        """Return the text for a request that the member has not understood."""
        return (
            f"the member at {self.endpoint.authority} is too old for this request"
            f" ({answer}): upgrade the members before their clients"
        )

    def __str__(self) -> str:
        if self.address in (None, self.endpoint.host):
            return str(self.endpoint)
        return f"{self.endpoint} at {self.address}"


class Members:
    """The members, in the order in which they are tried.

    Until a host name has been looked up, one member without an address stands for it.
    If a later lookup fails or hangs, the last known addresses stay in use.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._members = [
            Member(endpoint, _address_in(endpoint), settings)
            for endpoint in settings.endpoints
        ]
        self._lookups: dict[Endpoint, asyncio.Task[None]] = {}

    def __iter__(self) -> Iterator[Member]:
        return iter(self._members)

    def __len__(self) -> int:
        return len(self._members)

    def of(self, endpoint: Endpoint) -> list[Member]:
        return [member for member in self._members if member.endpoint == endpoint]

    def prefer(self, preferred: Member) -> None:
        self._members.sort(key=lambda member: member is not preferred)

    def prefer_identified(self) -> None:
        self._members.sort(key=lambda member: member.cluster_id is None)

    async def resolve(self, member: Member) -> None:
        """Wait until the member has an address, or raise OSError."""
        if member.address is None:
            self.refresh(member.endpoint)
            await asyncio.shield(self._lookups[member.endpoint])

    def refresh(self, endpoint: Endpoint) -> None:
        """Start a DNS lookup of the endpoint's host, unless one is under way."""
        lookup = self._lookups.get(endpoint)
        if not _address_in(endpoint) and (lookup is None or lookup.done()):
            self._lookups[endpoint] = engine().spawn(self._update(endpoint))

    async def _update(self, endpoint: Endpoint) -> None:
        addresses = await _look_up(endpoint.host)
        for member in self.of(endpoint):
            member.address = member.address or addresses[0]
            if member.address in addresses:
                addresses.remove(member.address)
            else:
                self._members.remove(member)
                member.close()

        for address in addresses:
            self._members.append(Member(endpoint, address, self._settings))


def _address_in(endpoint: Endpoint) -> str | None:
    """Return the endpoint's host if it is an address, and not a name."""
    try:
        ipaddress.ip_address(endpoint.host)
    except ValueError:
        return None
    return endpoint.host


async def _look_up(host: str) -> list[str]:
    """Return a host's distinct addresses, with the help of a new thread.

    asyncio would use an executor, which refuses work once the main thread has ended,
    and whose hung lookups delay the exit.
    """
    result: concurrent.futures.Future[list[str]] = concurrent.futures.Future()

    def run() -> None:
        try:
            # Pass no keyword arguments: eventlet has other names for them.
            found = socket.getaddrinfo(host, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
            result.set_result([str(address[0]) for *_, address in found])
        except (OSError, UnicodeError) as error:
            result.set_exception(OSError(f"look up {host}: {error}"))

    # Thread.start would wait, and under gevent that runs other greenlets while the
    # engine's loop is marked as running.
    _thread.start_new_thread(run, ())
    addresses = await asyncio.wrap_future(result)
    if not addresses:
        raise OSError(f"{host} has no address")
    return list(dict.fromkeys(addresses))
