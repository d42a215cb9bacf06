"""The login with a JWT that the platform keeps in a file."""

import asyncio
import os
import pathlib
import re

_JWT = re.compile(rb"[\w-]+\.[\w-]+\.[\w-]*")
REPLACEMENT_TIME = 1  # seconds for which a file that is being replaced may lack a JWT


class JWTFile:
    """A file that is read for each attempt. While it has no JWT, the last one serves."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = pathlib.Path(path).absolute()
        self._header = ""
        if problem := self._read():
            raise ValueError(
                "jwt_file or FENCELOCK_CLIENT_JWT_FILE must name a file with a JWT"
                f" ({problem})"
            )

    def authorization(self) -> str:
        self._read()
        return self._header

    async def has_replaced(self, refused: str) -> bool:
        """Return whether there is another JWT than the one in a refused header."""
        if self._read() and self._header == refused:
            await asyncio.sleep(REPLACEMENT_TIME)
            self._read()
        return self._header != refused

    def _read(self) -> str | None:
        """Return what is wrong, if anything, without the path: that may be a JWT."""
        try:
            content = self._path.read_bytes().strip()
        except OSError as error:
            return error.strerror or "it cannot be read"
        if not _JWT.fullmatch(content):
            return "it is empty, or has something else"
        self._header = f"Bearer {content.decode()}"
        return None
