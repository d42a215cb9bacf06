"""Reads that take no lock and pass no fence, on the engine's thread."""

import asyncio
import base64
from collections.abc import Callable

from ._errors import UnavailableError
from ._http import Request, Response
from ._records import Record
from ._session import Sessions

TIMEOUT = 10.0  # seconds for one record or one page


async def read_record(sessions: Sessions, name: str, key: str) -> bytes | None:
    name = name.encode().decode()  # as in parse_key
    request = Request(f"peek behind {name!r}", "GET", f"peek/{name}", {"key": key})
    response = await _send(sessions, request, name.__eq__)

    if response.status == 200:
        return response.body
    if response.problem == "not-found":  # any other 404 comes from a proxy
        return None
    raise response.error()


class Pages:
    """The records of the locks under a prefix, at the revision of the first page."""

    def __init__(self, sessions: Sessions, prefix: str) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"a prefix must be a string, not {type(prefix).__name__}")

        self.done = False
        self._sessions = sessions
        self._prefix = prefix.encode().decode()  # as in parse_key
        self._cursor: str | None = None

    async def read_next(self) -> list[Record]:
        query = {"prefix": self._prefix}
        if self._cursor:
            query["after"] = self._cursor
        request = Request(f"peek under {self._prefix!r}", "GET", "peek", query)
        response = await _send(self._sessions, request, self._covers)

        page = response.json()
        if response.status != 200 or "records" not in page:
            raise response.error()
        self._cursor = page.get("next")
        self.done = not self._cursor

        return [
            Record(each["lock"], each["key"], base64.b64decode(each.get("value") or ""))
            for each in page["records"] or ()
        ]

    def _covers(self, name: str) -> bool:
        """Report whether a commit under this lock could still show in the next page."""
        return self._cursor is None and name.startswith(self._prefix)


async def _send(
    sessions: Sessions, request: Request, is_read: Callable[[str], bool]
) -> Response:
    try:
        async with asyncio.timeout(TIMEOUT):
            await sessions.pending.wait(is_read)
            return await sessions.send(request)
    except TimeoutError:
        failure = sessions.cluster.failure
        raise UnavailableError(
            f"{request.purpose}: no member has answered ({failure or 'no answer'}):"
            " check the endpoints and fencelock status"
        ) from failure
