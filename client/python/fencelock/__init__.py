"""Distributed locks with fencing tokens.

    with fencelock.lock("accounts/42") as lock, transaction.atomic():
        lock.fence(connection)  # refuses a holder that has been overtaken
        ...

A lock can be lost at any moment, for example while its process is paused. What keeps
data safe is the fence: ``lock.fence`` in a transaction of your own database, or
``lock.get`` and ``lock.put`` for small records in the cluster.

How it works:

* Threads. The protocol runs on one background thread per process (_engine). Callers
  only hand work to it and wait, so ``with`` and ``async with`` share all of it, and a
  signal or a cancellation cannot interrupt it halfway. A forked child starts its own.
* Requests. Each is safe to duplicate, and is hedged across the members (_cluster).
* Time. Locks with the same TTL share a session, which is renewed every third of it
  (_session). They count as lost shortly before a TTL has passed since the last
  successful renewal was sent, on a clock that counts suspension, and without asking
  anybody.
* Claims. A request for a lock has a number in its session. It is released by that
  number, until a member answers or the session ends (_claim).
* Limits. A lock whose work is overdue ends, and then breaks its own claim (_limits).
* Transactions. A lock's block contains the whole transaction. One that is still open
  at the block's end is kept from committing (_transactions), and a write outside a
  fenced one is refused (_scopes).
"""

from ._acquisition import Acquisition, current_async_lock, current_lock
from ._client import Client, acquire, acquire_async, lock, once, once_async, semaphore
from ._errors import (
    ConflictError,
    DeniedError,
    FenceError,
    FencelockError,
    FenceLostError,
    LockedError,
    LostError,
    OverdueError,
    ReentrantError,
    SkippedError,
    StaleError,
    TLSError,
    UnavailableError,
    UncertainError,
)
from ._fence import AsyncFence, Fence, fence, fence_async
from ._locks import AsyncLock, AsyncLostEvent, Lock, LostEvent
from ._runs import Run
from ._scopes import unfenced
from ._sequencer import Sequencer

__all__ = [
    "Acquisition",
    "AsyncFence",
    "AsyncLock",
    "AsyncLostEvent",
    "Client",
    "ConflictError",
    "DeniedError",
    "Fence",
    "FenceError",
    "FenceLostError",
    "FencelockError",
    "Lock",
    "LockedError",
    "LostError",
    "LostEvent",
    "OverdueError",
    "ReentrantError",
    "Run",
    "Sequencer",
    "SkippedError",
    "StaleError",
    "TLSError",
    "UnavailableError",
    "UncertainError",
    "acquire",
    "acquire_async",
    "current_async_lock",
    "current_lock",
    "fence",
    "fence_async",
    "lock",
    "once",
    "once_async",
    "semaphore",
    "unfenced",
]
