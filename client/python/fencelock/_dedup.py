"""The numbers of a session's requests.

Request n uses deduplication slot n mod 128, and is refused if a higher number came first
in its slot. Concurrent requests therefore get different slots. However, every slot that
was ever used adds a key to the session, and in a cluster with users, etcd checks all
these keys for each new lock. So a slot is reused once its request has ended.

A lock request that is refused just takes a new number. A commit could no longer learn
whether it was applied, so it reserves its slot.
"""

import math

DEDUP_SLOTS = 128


class DedupSlots:
    """Hands out request numbers, in as few deduplication slots as possible."""

    def __init__(self) -> None:
        # Members expect a slot to begin with its lowest number.
        self._next = list(range(1, DEDUP_SLOTS + 1))
        # How many requests of each slot have not ended. A reserved slot has infinity.
        self._active: list[float] = [0] * DEDUP_SLOTS

    def take(self) -> int:
        """Return a new number in the first free slot, or else in the least busy one."""
        index = self._active.index(min(self._active))
        self._active[index] += 1
        number = self._next[index]
        self._next[index] += DEDUP_SLOTS
        return number

    def can_reserve(self) -> bool:
        """Report whether a slot is free, besides one that lock requests can share."""
        return self._active.count(0) > 1

    def reserve(self) -> int:
        """Return a new number whose slot no other request gets until it is freed."""
        number = self.take()
        self._active[(number - 1) % DEDUP_SLOTS] = math.inf
        return number

    def free(self, number: int) -> None:
        """Note that a request has ended. Call it once for each number."""
        index = (number - 1) % DEDUP_SLOTS
        active = self._active[index]
        self._active[index] = 0 if active == math.inf else active - 1
