"""The warning of misspelled environment variables.

The patterns are copies of those in the Go package internal/envvars, which explains them.
"""

import os
import re

from ._engine import logger

_KNOWN = re.compile(
    "^FENCELOCK_("
    "CLIENT_(ENDPOINTS|NAMESPACE|REQUEST_TIMEOUT|TTL|OWNER)|"
    "CLIENT_(USER|PASSWORD|JWT_FILE|CACERT|CERT|KEY)|"
    "HTTP|TLS_DIR|CONFIG|OUTPUT|NEW_PASSWORD|SQL_SCHEMA|"
    "LOCK|TOKEN|SEQUENCERS?|SESSIONS|TICK|"
    "ENDPOINTS(_[0-9]+_?)?|TTL|OWNER|USERNAME|PASSWORD|JWT_?FILE|SSL_BUNDLE|"
    "SQL_(ENABLED|TRANSACTION_?MANAGER|DATA_?SOURCE)|"
    "BIN|IMAGE|VERSION|TEST_.+"
    ")$"
)
_SERVICE = re.compile(
    "^[^=]+_("
    "SERVICE_HOST=|SERVICE_PORT(_[^=]+)?=|"
    "PORT=(tcp|udp|sctp)://|PORT_[0-9]+_(TCP|UDP|SCTP)(_[^=]+)?="
    ")"
)

_reported: set[str] = set()


def warn_of_unknown_variables() -> None:
    """Log each unknown variable, once in a process, and without its value.

    The module warnings would raise an exception in a program that runs with -W error.
    """
    for name in sorted(os.environ):
        if not name.startswith("FENCELOCK_") or name.startswith("FENCELOCK_SERVER_"):
            continue

        value = os.environ.get(name)
        known = _KNOWN.match(name) or _SERVICE.match(f"{name}={value}")
        if value and not known and name not in _reported:
            _reported.add(name)
            logger.warning("unknown variable %s is ignored; check its spelling", name)
