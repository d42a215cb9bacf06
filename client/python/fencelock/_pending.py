"""The commits of updates whose callers have left before the outcome was known.

An attempt may still be on its way to a member. A read that came first would miss the
commit, and the program would conclude that it has failed. So such a commit is repeated in
the background until it is decided, and the client's reads under its locks wait for that.
Commits whose callers still wait are not listed here, and delay nobody.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Sequence

from ._errors import UnavailableError

# How many seconds a read waits for a commit that the members refuse to decide.
REFUSAL_TIMEOUT = 5.0


@dataclasses.dataclass
class PendingCommit:
    names: Sequence[str]  # of its locks
    refusal: str | None = None  # the latest answer, which has left the outcome open


class PendingCommits:
    """The pending commits of one client in one process. Only for the engine's thread."""

    def __init__(self) -> None:
        self._by_task: dict[asyncio.Task[None], PendingCommit] = {}

    def add(self, commit: PendingCommit, deciding: asyncio.Task[None]) -> None:
        """List a commit until the task that decides it has ended."""
        self._by_task[deciding] = commit
        deciding.add_done_callback(self._by_task.pop)

    async def wait(self, is_read: Callable[[str], bool]) -> None:
        """Wait for the commits under the locks for whose names is_read returns True.

        The caller must limit the wait, as it limits the read itself.
        """
        for deciding, commit in list(self._by_task.items()):
            while not deciding.done() and any(map(is_read, commit.names)):
                await asyncio.wait([deciding], timeout=REFUSAL_TIMEOUT)
                if commit.refusal and not deciding.done():
                    raise UnavailableError(
                        f"an earlier update of {', '.join(map(repr, commit.names))} may"
                        f" still be applied ({commit.refusal}): try again later"
                    )
