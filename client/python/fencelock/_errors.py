"""The errors: one for each decision that a caller makes."""


class FencelockError(Exception):
    """A request was refused. The text says what to do."""


class LockedError(FencelockError):
    """Somebody else held the lock until the timeout. Try again later."""


class ReentrantError(FencelockError):
    """The caller would wait for a lock that it holds itself."""


class LostError(FencelockError):
    """The lock is no longer held. Take it again, and start from a fresh read.

    What was written before stays written. If renewals have failed, ``__cause__`` says
    why.
    """


class StaleError(LostError):
    """The fence was not passed, because the lock is lost. Roll back, and retry."""


class UncertainError(FencelockError):
    """A write may or may not have been applied. Read before you repeat it."""


class UnavailableError(FencelockError):
    """No member has answered in time, and the lock was not taken. Try again."""


class SkippedError(FencelockError):
    """A tick was not run, and has not succeeded elsewhere either."""


class FenceError(FencelockError):
    """The fence would protect nothing where it was called. Correct the program."""
