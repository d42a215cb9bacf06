"""Certificates and keys, and the files that they come from."""

import codecs
import contextlib
import os
import pathlib
import re
import ssl
from collections.abc import Iterator

from ._engine import logger
from ._errors import TLSError
from ._text import as_ascii, path_in

_FILE_VARIABLES = [f"FENCELOCK_CLIENT_{file}" for file in ("CACERT", "CERT", "KEY")]
TLS_VARIABLES = ["FENCELOCK_TLS_DIR", *_FILE_VARIABLES]

# The common names of a member's certificates, as "fencelock cert create" encodes them:
# the attribute's ID, the type of string, its length, and the text. The module ssl has
# no function that parses a certificate in a file.
_MEMBER_NAME = b"\x55\x04\x03\x13\x10fencelock member"
_PEER_NAME = b"\x55\x04\x03\x13\x0efencelock peer"

_PEM = re.compile("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


class TLSFiles:
    """The TLS files that the command line would use, reloaded whenever they change."""

    def __init__(self, login_user: str | None, has_jwt: bool) -> None:
        paths = _find_files(login_user, has_jwt)
        self._paths = [os.path.abspath(path) if path else None for path in paths]
        self._contents: list[bytes] | None = None

        _, certificate, key = self._paths
        if key and not certificate:
            raise TLSError(
                "FENCELOCK_CLIENT_KEY is set: set FENCELOCK_CLIENT_CERT, too"
            )

        try:
            self._load()
        except OSError as error:
            names = ", ".join(filter(os.environ.get, TLS_VARIABLES))
            raise TLSError(f"load the files in {names}: {error}") from error

    def context(self) -> ssl.SSLContext:
        try:
            self._load()
        except OSError as error:  # perhaps the certificate is renewed, but not its key
            logger.warning("the previous TLS files are still in use: %s", error)
        return self._context

    def _load(self) -> None:
        contents = [pathlib.Path(path).read_bytes() for path in self._paths if path]
        if contents != self._contents:
            ca, certificate, key = self._paths
            with _explaining("certificates", ca):
                context = ssl.create_default_context(cafile=ca)
            # Unlike the other clients, Python demands extensions that many CAs lack.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT

            if certificate:
                with _explaining("a certificate and its own key", certificate, key):
                    context.load_cert_chain(certificate, key)
            self._context = context
            self._contents = contents


@contextlib.contextmanager
def _explaining(wanted: str, *paths: str | None) -> Iterator[None]:
    """Name the file and the cause if ssl refuses one, since its errors do neither."""
    try:
        yield
    except ssl.SSLError as error:
        files = [pathlib.Path(path) for path in paths if path]
        for file in files:
            if file.read_bytes().startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
                raise OSError(
                    f"{file} is in UTF-16, which the module ssl cannot read: save it as"
                    " UTF-8 without a byte order mark"
                ) from error

        raise OSError(
            f"the module ssl refuses {' with '.join(map(str, files))} ({error}): want"
            f" {wanted} in PEM, saved as UTF-8 without a byte order mark"
        ) from error


def _find_files(login_user: str | None, has_jwt: bool) -> list[str | None]:
    """Return the paths of the CA, the certificate and the key. Each may be None.

    login_user is the user whose name is sent to the members, if there is one. A login by
    JWT takes only the CA from the directory.
    """
    ca, certificate, key = map(path_in, _FILE_VARIABLES)
    directory = path_in("FENCELOCK_TLS_DIR")
    if not directory:
        return [ca, certificate, key]

    ca = ca or os.path.join(directory, "ca.pem")
    if has_jwt:
        return [ca, certificate, key]

    user = login_user or os.environ.get("FENCELOCK_CLIENT_USER") or ""
    name = None if certificate or key else _choose_certificate(directory, user)
    if user and not login_user and name != user:
        # Otherwise a misspelled user name would select somebody else's certificate.
        raise TLSError(
            f"FENCELOCK_CLIENT_USER: no certificate of {user} is taken from"
            " FENCELOCK_TLS_DIR: correct or unset the variable, or set"
            " FENCELOCK_CLIENT_PASSWORD"
        )

    if name:
        certificate = os.path.join(directory, f"{name}.pem")
        key = os.path.join(directory, f"{name}.key")
    return [ca, certificate, key]


def _choose_certificate(directory: str, user: str) -> str | None:
    """Return the name of the user's certificate, or the only client's, or root's.

    If the directory has no client certificate, return the name of a member's, which
    identifies no user, or else None. The Go client follows the same rule.
    """
    try:
        members, clients = _list_certificates(pathlib.Path(directory))
    except (OSError, ValueError) as error:
        message = f"read the certificates in FENCELOCK_TLS_DIR: {error}"
        raise TLSError(message) from error

    if user in clients:
        return user
    if not clients:
        return members[0] if members else None
    if len(clients) == 1:
        return clients[0]
    if "root" in clients:
        return "root"
    raise TLSError(
        f"FENCELOCK_TLS_DIR has the certificates of {', '.join(clients)}: choose one"
        " with FENCELOCK_CLIENT_USER"
    )


def _list_certificates(directory: pathlib.Path) -> tuple[list[str], list[str]]:
    """Return the members and the clients that have a certificate and a key."""
    members = []
    clients = []
    for path in sorted(directory.iterdir()):
        if path.suffix != ".pem" or not path.with_suffix(".key").is_file():
            continue

        first = _PEM.search(as_ascii(path.read_bytes()).decode("latin-1"))
        if not first:
            raise ValueError(f"{path} has no certificate")

        certificate = ssl.PEM_cert_to_DER_cert(first[0])
        if _MEMBER_NAME in certificate:
            members.append(path.stem)
        elif _PEER_NAME not in certificate and not _is_ca(certificate):
            clients.append(path.stem)

    return members, clients


def _is_ca(certificate: bytes) -> bool:
    return bool(ssl.create_default_context(cadata=certificate).get_ca_certs())
