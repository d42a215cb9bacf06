"""Where a client's callers wait for their turn to join a lock's queue in the cluster.

Each waiter in the cluster keeps a connection open, so only a few of one lock's are
admitted. A caller whose timeout ends before that still makes a last attempt, which
tells a busy lock from an outage. Thousands may time out together, and their attempts
would overload the process. So those take turns too, and a refusal also counts for all
callers whose timeouts had ended before it.
"""

import asyncio

MAX_QUEUED = 8  # waiters in the cluster, and as many last attempts


class LocalQueue:
    """The callers of one client that want the same lock in the same mode."""

    def __init__(self) -> None:
        self.places = asyncio.Semaphore(MAX_QUEUED)
        self.last_attempts = asyncio.Semaphore(MAX_QUEUED)
        self.timeouts = 0  # how many callers have timed out without a place
        self.refused = 0  # how many of them a refusal has answered
        self.refusal: str | None = None
