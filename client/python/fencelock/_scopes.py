"""The block of a lock or a sequencer, and the rule that holds in it.

From the first fence to the end of the block, a write runs in a transaction that was
fenced in this block, or it is refused. While such a transaction is open, the same goes
for reads, which a router could send to a replica. Later reads are harmless: the next
fence fails if another holder has written since.

The rule covers the statements that _hooks can see. It follows the context, so it also
binds the tasks that were started in the block, even after its end: asyncio.gather leaves
its other branches running when one fails. But a context also leaks out of a block through
the callbacks of an event loop, as into uvicorn's later requests on the same connection.
So a block that ends in an event loop marks its tasks that still run. While they do, it
binds them, the tasks that inherit the mark, and threads. After that, it binds only the
threads that have run a statement in it.

The end of the block aborts the transactions that are still open (_transactions).
"""

import asyncio
import contextlib
import contextvars
import gc
import os
import sys
import weakref
from collections.abc import Iterator
from typing import Any, NamedTuple

from . import _transactions
from ._engine import current_caller
from ._errors import FenceError, LostError, UncertainError
from ._statements import Kind, kind_of
from ._transactions import OUTLIVED, Ending, Transaction

NOT_AWAITED = "the fence was not awaited: write 'await lock.fence(...)'"
_UNRELATED = (
    "If the statement does not need the lock, run it (and flush it) inside"
    " 'with fencelock.unfenced():'"
)


class Scope:
    """One block, with its fenced transactions.

    Threads share it, so only atomic operations touch its collections.
    """

    def __init__(
        self, name: str, sequencer: object = None, is_block: bool = True
    ) -> None:
        self.name = name
        self.is_block = is_block  # or it lasts from acquire to release
        self.sequencer = sequencer  # set if the block is a sequencer's
        self.transactions: list[Transaction] = []  # perhaps still open
        self.guarded = weakref.WeakSet[object]()  # see Transaction.source
        self.unawaited: set[object] = set()  # asynchronous fences
        self.ended = False
        self._outcomes: set[bool] = set()  # whether those that wrote have committed
        self._undecided: set[Transaction] = set()  # those not in _outcomes yet
        self._binds_stragglers = False
        self._stragglers: list[weakref.ref[asyncio.Task[Any]]] | None = None
        self._owner = current_caller()
        self._pid = os.getpid()

    @property
    def rolled_back(self) -> bool:
        """Whether fenced transactions have written, and none of them has committed."""
        return self._outcomes == {False}

    def record(self, transaction: Transaction) -> None:
        """Count a transaction that is fenced in this block, with whichever lock."""
        for other in self._undecided - {transaction}:
            if other.is_over_by(transaction):
                self._decide(other)
        if not self.ended:
            self._undecided.add(transaction)

    def _decide(self, transaction: Transaction) -> None:
        if transaction.has_written:
            self._outcomes.add(transaction.committed)
        self._undecided.discard(transaction)

    def begin(self) -> None:
        """Bind the caller, and the tasks that it starts from now on."""
        _entries.set((*_current_entries(), _Entry(self, from_start=True)))

    def join(self) -> None:
        """Bind a caller that was not started in the block, until the block ends."""
        if self not in current():
            _entries.set((*_current_entries(), _Entry(self, from_start=False)))

    def add(self, transaction: Transaction) -> None:
        """Register a fenced transaction, and forget those that are over."""
        if transaction in self.transactions:
            return
        for other in self.transactions.copy():
            if other.is_over_by(transaction):
                self._retire(other)
        self.transactions.append(transaction)
        if transaction.source is not None:
            self.guarded.add(transaction.source)

    def _retire(self, transaction: Transaction) -> None:
        with contextlib.suppress(ValueError):
            self.transactions.remove(transaction)

    def end(self, error: BaseException | None) -> None:
        """Abort the transactions that are still open. error is the block's."""
        self._report({each: each.abort() for each in self._close()}, error)

    async def end_async(self, error: BaseException | None) -> None:
        if not isinstance(error, Exception | None):  # a cancellation does not wait
            return self.end(error)
        self._report({each: await each.abort_async() for each in self._close()}, error)

    def _close(self) -> list[Transaction]:
        self.ended = True
        if self._owner == current_caller():
            _entries.set(tuple(e for e in _entries.get() if e.scope is not self))
            if self._owner[1] and self.guarded:
                self._stragglers = self._mark_stragglers()
            self._binds_stragglers = True
        if self._pid != os.getpid():  # they belong to the parent
            return []
        for transaction in self._undecided.copy():
            self._decide(transaction)
        transactions = self.transactions.copy()
        for transaction in transactions:
            self._retire(transaction)
        return transactions

    def _mark_stragglers(self) -> list[weakref.ref[asyncio.Task[Any]]]:
        """Return the tasks that were started in the block, and mark their contexts."""
        stragglers = []
        for task in asyncio.all_tasks():
            context = _context_of(task)
            if any(entry.scope is self for entry in context.get(_entries, ())):
                stragglers.append(weakref.ref(task))
                with contextlib.suppress(RuntimeError):  # a thread is running in it
                    context.run(_is_straggler.set, True)
        return stragglers

    def _caller_may_straggle(self) -> bool:
        if self._stragglers is None:  # there was no event loop to ask
            return True
        # Another thread may have copied a straggler's context before that was marked.
        if current_caller()[0] == self._owner[0] and not _is_straggler.get():
            return False
        return any((task := each()) and not task.done() for each in self._stragglers)

    def _report(
        self, endings: dict[Transaction, Ending], error: BaseException | None
    ) -> None:
        if isinstance(
            error, LostError
        ):  # that of an inner block has cut this one short
            error.completed = False
        if not isinstance(error, Exception | None):
            return
        if self.unawaited:
            self.unawaited.clear()
            raise FenceError(NOT_AWAITED) from error
        for each, ending in endings.items():
            # A program that catches its own error expects an enclosing block to commit.
            if ending is Ending.ABORTED and (error is None or each.is_enclosing()):
                raise FenceError(f"{self.name!r}: {OUTLIVED}. {each.cure}") from error
        if error is None and Ending.UNKNOWN in endings.values():
            raise UncertainError(
                f"a connection that has passed the fence of {self.name!r} has failed:"
                " unless its commit has returned, read before you repeat the work"
            )


class _Entry(NamedTuple):
    scope: Scope
    from_start: bool  # or it has joined later, perhaps in a thread of a pool
    worker: object = None  # the thread that has run a statement in this context

    def is_binding(self) -> bool:
        scope = self.scope
        outlasts = self.from_start and scope._binds_stragglers and bool(scope.guarded)
        if outlasts and self.worker != current_caller():
            outlasts = scope._caller_may_straggle()
        return scope._pid == os.getpid() and (outlasts or not scope.ended)


_entries: contextvars.ContextVar[tuple[_Entry, ...]] = contextvars.ContextVar(
    "fencelock.scopes", default=()
)
_exempt = contextvars.ContextVar("fencelock.unfenced", default=False)
_is_straggler = contextvars.ContextVar("fencelock.straggler", default=False)


def _context_of(task: asyncio.Task[Any]) -> contextvars.Context:
    if hasattr(task, "get_context"):
        parts = [task.get_context()]
    else:  # Python 3.11 shows a task's context only to the collector
        parts = [getattr(task, "_context", None), *gc.get_referents(task)]
    contexts = (part for part in parts if isinstance(part, contextvars.Context))
    return next(contexts, contextvars.Context())


def _current_entries() -> list[_Entry]:
    return [entry for entry in _entries.get() if entry.is_binding()]


def _note_worker() -> None:
    """Keep a thread bound after its blocks, even if the task that awaits it is gone."""
    caller = current_caller()
    if caller[1] is None:
        _entries.set(tuple(e._replace(worker=caller) for e in _current_entries()))


def current() -> list[Scope]:
    """Return the blocks that the caller is in, or was started in, outermost first."""
    return [entry.scope for entry in _current_entries()]


def of(sequencer: object) -> Scope:
    """Return the innermost block of a sequencer."""
    for scope, *_ in reversed(_entries.get()):
        if scope.sequencer == sequencer and not scope.ended:
            return scope
    raise FenceError(
        "a sequencer needs a block that contains the whole transaction, or the answer"
        " could leave before the commit: write 'with sequencer, session.begin():', or"
        " the like, in the function that handles the request, and call the fence in it"
    )


@contextlib.contextmanager
def unfenced() -> Iterator[None]:
    """Allow statements outside the fenced transaction, as in an unrelated database.

    Nothing protects them. This covers the tasks that are started inside it, too.
    """
    token = _exempt.set(True)
    try:
        yield
    finally:
        _exempt.reset(token)


def admit(source: object, connection: object, sql: object) -> Transaction | None:
    """Apply the rule to a statement that is about to run. See Transaction.source.

    Return the fenced transaction that it runs in, if any.
    """
    transaction = _transactions.current(connection)
    scopes = [scope for scope in current() if source in scope.guarded]
    if not transaction and not scopes:
        return None
    _note_worker()
    kind = kind_of(sql)
    fenced = [
        each
        for scope in scopes
        for each in scope.transactions.copy()
        if each.source is source and each.is_open()
    ]
    if scopes and transaction not in fenced and not _exempt.get():
        if fenced and kind in (Kind.READ, Kind.WRITE):
            raise FenceError(
                "a query goes to another connection than the fenced one, so it could"
                f" read old data or write without the fence. {fenced[-1].routing}, or"
                f" fence the second database as well. {_UNRELATED}"
            )
        if kind is Kind.WRITE:
            raise FenceError(_unfenced_write(scopes[-1]))
    if kind is Kind.WRITE and not _exempt.get():
        _require_every_fence(scopes)
    if transaction:
        transaction.observe(kind, sql)
    return transaction


def _require_every_fence(scopes: list[Scope]) -> None:
    """Keep one lock's fence from standing in for another's, whose data this may be.

    Only a block suggests whose data it is. Locks from acquire are held side by side.
    """
    names = {
        scope.name
        for scope in scopes
        if any(each.is_open() for each in scope.transactions.copy())
    }
    for scope in scopes:
        if scope.is_block and not scope.ended and scope.name not in names:
            raise FenceError(
                f"this write is in the block of {scope.name!r}, but its transaction has"
                " passed only the fence of another lock. Pass both, as in"
                f" 'fencelock.fence(connection, outer, inner)'. {_UNRELATED}"
            )


def _unfenced_write(scope: Scope) -> str:
    if scope.ended:
        return (
            f"a task or thread has outlived the block of {scope.name!r}, so its write is"
            " not fenced. Wait for it inside the transaction, as asyncio.TaskGroup does."
            f" {_UNRELATED}"
        )
    return (
        f"the transaction that passed the fence of {scope.name!r} has ended, so this"
        " write is not fenced. What was committed stays. Begin another transaction, and"
        f" call the fence in it, also in a hook such as on_commit. {_UNRELATED}"
    )


def enclosing_cures() -> list[str]:
    """Return the cure for each transaction that the caller is seen to be inside."""
    transactions = (each for scope in current() for each in scope.transactions.copy())
    cures = [each.cure for each in transactions if each.is_open()]
    django = sys.modules.get("django.db")
    if django and sys.modules["django.conf"].settings.configured:
        if any(wrapper.in_atomic_block for wrapper in django.connections.all()):
            cures.append(_transactions.Django.cure)
    return cures


def refuse_enclosing() -> None:
    """Raise FenceError if the caller of once is seen to be inside a transaction."""
    if cures := enclosing_cures():
        raise FenceError(
            "once was called inside a transaction, whose rollback would undo a run that"
            f" is recorded as a success. {cures[-1]}"
        )
