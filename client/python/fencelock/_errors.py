"""The errors: one for each decision that a caller makes."""


class FencelockError(Exception):
    """A request was refused. The text says what to do."""


class LockedError(FencelockError):
    """Somebody else held the lock until the timeout. Try again later."""


class ReentrantError(FencelockError):
    """The caller would wait for a lock that it holds itself, or has nested updates."""


class LostError(FencelockError):
    """The lock is no longer held. What was committed stays: read before you repeat it.

    ``__cause__`` is the error of the block, or else says why renewals have failed.
    """

    completed = False
    """True if the block ran to its end, without an error.

    It is false once the error has left the block of an enclosing lock, even if the inner
    block has committed everything. Use lock_all instead of nesting.
    """


class OverdueError(LostError):
    """The lock was given up at max_silence or max_duration. Find out why it hung."""


class StaleError(FencelockError):
    """The holder was overtaken, and this transaction wrote nothing. Lock again."""


class FenceLostError(FencelockError):
    """The fence was not passed: the database has lost a commit of this holder.

    Take the lock again, and check the data.
    """


class ConflictError(FencelockError):
    """The fence has stayed busy, so nothing was written. Try again later.

    Inside an update's function, it means that the update starts over. Let it pass.
    """


class UncertainError(FencelockError):
    """A write may or may not have been applied. Read before you repeat it."""


class IDReusedError(FencelockError):
    """The request's ID is stored with another input. Give each request its own ID."""


class UnavailableError(FencelockError):
    """No member has answered in time, and the lock was not taken. Try again."""


class TLSError(FencelockError):
    """The client and the members disagree about TLS. Correct the settings."""


class DeniedError(FencelockError):
    """The login is missing or wrong, or the user may not use this lock."""


class SkippedError(FencelockError):
    """A tick was not run, and has not succeeded elsewhere either."""


class FenceError(FencelockError):
    """The fence cannot work like this. Correct the program or the setup."""
