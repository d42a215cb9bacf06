"""Refuses what the function of an update must not start.

The function may run several times, or commit nothing. A second update inside it would
commit on its own in each run, and taking one of its locks would make it wait for itself.
The tasks that the function starts inherit the refusal, until the function returns.
"""

import contextvars
import dataclasses
from collections.abc import Sequence

from ._errors import ReentrantError
from ._session import Sessions


@dataclasses.dataclass
class Call:
    """One call of an update's function."""

    sessions: Sessions
    names: Sequence[str]
    returned: bool = False


current_call: contextvars.ContextVar[Call | None] = contextvars.ContextVar(
    "fencelock.update", default=None
)


def refuse_lock(sessions: Sessions, name: str) -> None:
    """Raise ReentrantError if the caller is inside an update of this lock."""
    call = current_call.get()
    if call and not call.returned and call.sessions is sessions and name in call.names:
        raise ReentrantError(
            f"{name!r} belongs to the update whose function is running, and locks are"
            " not reentrant: pass its tx to the code that needs the records"
        )


def refuse_update() -> None:
    """Raise ReentrantError if the caller is inside any update."""
    call = current_call.get()
    if call and not call.returned:
        raise ReentrantError(
            "updates cannot be nested: the inner one would commit on its own, even if the"
            " outer one fails or runs again. Use update_all to change the records of"
            " several locks together"
        )
