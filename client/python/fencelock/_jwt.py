"""The login with a JWT that the platform keeps in a file."""

import os
import pathlib
import re

from . import _clock
from ._text import as_ascii

_JWT = re.compile(rb"[\w-]+\.[\w-]+\.[\w-]*")
REPLACEMENT_TIME = 1  # seconds for which a file that is being replaced may lack a JWT
TRIAL_INTERVAL = 10  # seconds between attempts with a JWT that has not worked yet


class JWTFile:
    """A file that is read for each attempt.

    If it holds no JWT, the client uses the one that it read last. A member may not have
    the key for a new JWT yet, so the last accepted one stays in use until the new one
    works.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = pathlib.Path(path).absolute()
        self._header = ""
        self._accepted = ""
        self._next_trial = 0.0
        if problem := self._read():
            raise ValueError(
                "jwt_file or FENCELOCK_CLIENT_JWT_FILE must name a file with a JWT"
                f" ({problem})"
            )

    def authorization(self) -> str:
        self._read()
        if self._accepted and self._accepted != self._header:
            if _clock.now() < self._next_trial:
                return self._accepted
            self._next_trial = _clock.now() + TRIAL_INTERVAL
        return self._header

    def accept(self, header: str) -> None:
        if header != self._accepted:
            self._accepted = header
            self._next_trial = 0.0

    async def has_replaced(self, refused: str) -> bool:
        """Report whether a JWT other than the refused one is available."""
        if self._accepted and self._accepted != refused:
            return True

        self._accepted = ""
        if self._read() and self._header == refused:
            await _clock.sleep(REPLACEMENT_TIME)
            self._read()
        return self._header != refused

    def _read(self) -> str | None:
        """Read the file, and return what is wrong with it, if anything.

        The text omits the path, in case the user has passed the JWT itself as the path.
        """
        try:
            content = as_ascii(self._path.read_bytes()).strip()
        except OSError as error:
            return error.strerror or "it cannot be read"
        if not _JWT.fullmatch(content):
            return "it is empty, or has something else"

        self._header = f"Bearer {content.decode()}"
        return None
