"""Where a client's callers wait for their turn to join a lock's queue in the cluster.

Each waiter in the cluster keeps a connection open, so only a few per lock are
admitted. A caller whose timeout ends before that still makes a last attempt, which
tells a busy lock from an outage. Thousands may time out together, and their attempts
would overload the process. So those take turns too, and a refusal also counts for all
callers whose timeouts had ended before it.

The first reads of updates take turns as well, and are skipped once a caller waits for
the lock. They would only be refused, and a burst of them would delay the holder.
"""

import asyncio

MAX_QUEUED = 8  # waiters in the cluster, and as many last attempts and first reads


class LocalQueue:
    """The callers of one client that want the same lock in the same mode."""

    def __init__(self) -> None:
        self.places = asyncio.Semaphore(MAX_QUEUED)
        self.waiting = 0  # how many callers have a place
        self.first_reads = asyncio.Semaphore(MAX_QUEUED)
        self.last_attempts = asyncio.Semaphore(MAX_QUEUED)
        self.last_number = 0  # callers that time out without a place are numbered
        self.refused_through = 0  # those up to this number reuse the last refusal
        self.refusal: str | None = None
