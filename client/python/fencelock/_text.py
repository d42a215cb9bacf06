"""Text files, however they were saved."""


def as_ascii(content: bytes) -> bytes:
    """Return ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM.

    Those add only zeros and the bytes of the mark, and such text has neither.
    """
    return content.translate(None, b"\x00\xef\xbb\xbf\xfe\xff")
