"""What the databases have answered to this process's passes of a fence.

A rollback undoes a pass, so an older holder can get in between two transactions of a
newer one. The newer one shows its receipts with each later pass, and is then refused.
"""

import collections
import os
import re
import threading

from ._errors import FenceError
from ._sequencer import Sequencer

HOLDERS = 100_000  # the receipts of this many are kept; the least recent go first

_receipts = collections.OrderedDict[Sequencer, frozenset[str]]()
_mutex = threading.RLock()


def of(sequencer: Sequencer) -> str:
    """Return a holder's receipts, separated by spaces."""
    with _mutex:
        return " ".join(_receipts.get(sequencer, ()))


def keep(sequencer: Sequencer, rows: object) -> None:
    """Keep the receipt in the result of a pass, whose rows may be tuples or dicts."""
    found = re.search(r"receipt:[0-9a-f]+:[0-9a-z.]+", repr(rows))
    if not found:
        raise FenceError(
            "the fence has returned no receipt: install its newest version"
        )
    with _mutex:
        _receipts[sequencer] = _receipts.pop(sequencer, frozenset()) | {found[0]}
        if len(_receipts) > HOLDERS:
            _receipts.popitem(last=False)


def _after_fork() -> None:
    global _mutex
    _mutex = threading.RLock()  # another thread may have held it


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
