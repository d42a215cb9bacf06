"""The receipts that databases have returned when this process passed a fence.

A rollback undoes a pass, so an older holder can get in between two transactions of a
newer one. The newer one shows its receipts with each later pass, and is then refused.
A holder is also refused if the database has lost a pass that the holder has committed.
"""

import collections
import os
import re
import threading
from typing import NamedTuple

from ._base_sequencer import BaseSequencer
from ._errors import FenceError

HOLDERS = 100_000  # how many holders' receipts are kept; the least recent go first

# For each holder, the number of the last committed pass of each receipt prefix, or 0.
_receipts = collections.OrderedDict[BaseSequencer, dict[str, int]]()
_mutex = threading.RLock()


class Receipt(NamedTuple):
    holder: BaseSequencer
    prefix: str
    number: int


def of(sequencer: BaseSequencer) -> str:
    """Return a holder's receipts in the format that the fence expects."""
    with _mutex:
        return " ".join(
            f"committed-{prefix}{number}" if number else prefix
            for prefix, number in _receipts.get(sequencer, {}).items()
        )


def parse(sequencer: BaseSequencer, answer: object) -> Receipt:
    """Parse the result of a pass, which may be text or bytes."""
    found = re.search(r"(receipt:[0-9a-f]+:[0-9a-z.]+:)(\d+)", str(answer))
    if not found:
        raise FenceError(
            "the fence has returned no receipt: install its newest version"
        )
    return Receipt(sequencer, found[1], int(found[2]))


def keep(receipt: Receipt, *, committed: bool) -> None:
    holder, prefix, number = receipt
    with _mutex:
        prefixes = _receipts.pop(holder, {})
        prefixes[prefix] = max(prefixes.get(prefix, 0), number if committed else 0)
        _receipts[holder] = prefixes
        if len(_receipts) > HOLDERS:
            _receipts.popitem(last=False)


def _after_fork() -> None:
    global _mutex
    _mutex = threading.RLock()  # another thread may have held it


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
