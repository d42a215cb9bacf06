"""Text files, however they were named and saved."""

import os


def path_in(variable: str) -> str | None:
    """Return the path in a variable, in which a leading ~ is the home directory.

    No shell expands it in the variables of a service, a crontab or a file.
    """
    path = os.environ.get(variable)
    return os.path.expanduser(path) if path else None


def as_ascii(content: bytes) -> bytes:
    """Return ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM.

    Those add only zeros and the bytes of the mark, and such text has neither.
    """
    return content.translate(None, b"\x00\xef\xbb\xbf\xfe\xff")
