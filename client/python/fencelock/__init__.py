"""Distributed locks with fencing tokens.

    with fencelock.lock("accounts/42") as lock:
        balance = int(lock.get("balance") or 0)
        lock.put("balance", str(balance + 10))

get, put and transaction access data behind the lock's fence, which refuses a holder
that has been overtaken. Only the standard library is needed."""

from __future__ import annotations

import base64
import contextlib
import functools
import http.client
import inspect
import json
import math
import os
import queue
import socket
import ssl
import threading
import time
import urllib.parse
import uuid
from typing import Any, Iterator, Mapping, NamedTuple


class FencelockError(Exception):
    """A request was refused. Subclasses mark the cases that a program can handle."""

    _unanswered = False  # a copy of the request may still be applied


class LockedError(FencelockError):
    """The lock did not become free before the timeout."""


class LostError(FencelockError):
    """The lock is no longer held. Take it again, and start from a fresh read."""


class UncertainError(FencelockError):
    """No member answered, or another service has written too. Read before you write again."""


def _clock() -> float:
    """Returns seconds, on a clock that keeps running while the machine sleeps, where available."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


class Client:
    """A cluster. Threads may share it."""

    def __init__(self, endpoints: str = "", *, user: str = "", password: str = "", context: ssl.SSLContext | None = None):
        """endpoints are the members' URLs, separated by commas. The default is FENCELOCK_HTTP."""
        self._endpoints = (endpoints or os.environ.get("FENCELOCK_HTTP") or "http://127.0.0.1:2382").split(",")
        self._context, self._headers = context, {}
        self._clusters: dict[str, str] = {}  # the cluster's ID, for each endpoint that has told it
        if user:
            self._headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()

    def lock(self, name: str, *, timeout: float = math.inf, ttl: int = 15, owner: str = "") -> Lock:
        """Returns a lock for a "with" statement, which waits for it, up to timeout seconds.
        If this process dies, the next holder gets the lock after ttl seconds, 1 to 60."""
        return Lock(self, name, timeout, ttl, owner or f"{socket.gethostname()}:{os.getpid()}")

    def _connect(self, endpoint: str, timeout: float) -> http.client.HTTPConnection:
        url = urllib.parse.urlsplit(endpoint)
        if url.scheme == "https":
            return http.client.HTTPSConnection(url.netloc, timeout=timeout, context=self._context)
        return http.client.HTTPConnection(url.netloc, timeout=timeout)

    def _require_one_cluster(self) -> None:
        """Refuses endpoints of two clusters, each of which would grant the same lock."""
        if len(self._endpoints) > 1 and not self._clusters:
            self._clusters.update(self._survey())
            self._endpoints = sorted(self._endpoints, key=lambda endpoint: endpoint not in self._clusters)
        if len(set(self._clusters.values())) > 1:
            raise FencelockError(f"the endpoints lead to two clusters, {self._clusters}: list the endpoints of only one")

    def _survey(self) -> dict[str, str]:
        """Asks all endpoints for their cluster's ID. Once one has answered or failed, the others have half a second."""
        answers: queue.SimpleQueue[dict[str, str]] = queue.SimpleQueue()

        def ask(endpoint: str) -> None:
            try:
                with contextlib.closing(self._connect(endpoint, 3)) as connection:
                    connection.request("GET", "/v1/cluster")
                    answers.put({endpoint: str(json.load(connection.getresponse())["id"])})
            except Exception:  # the request for the lock reports what is wrong
                answers.put({})

        endpoints = self._endpoints
        for endpoint in endpoints:
            threading.Thread(target=ask, args=[endpoint], daemon=True).start()
        clusters: dict[str, str] = {}
        with contextlib.suppress(queue.Empty):
            clusters.update(answers.get(timeout=3))
            end = _clock() + 0.5
            for _ in endpoints[1:]:
                clusters.update(answers.get(timeout=max(0, end - _clock())))
        return clusters

    def _send(self, method: str, path: str, query: Mapping[str, object], headers: Mapping[str, str] = {},
              body: bytes | None = None, *, patience: float = 3, until: float, resent: bool = False) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Tries the members in turn. An id, a token or a revision in each request makes copies harmless.
        resent means that the request writes a record, and that an earlier copy has had no answer."""
        path = f"/v1/{urllib.parse.quote(path)}?{urllib.parse.urlencode(query)}"
        writes = "key" in query and method != "GET"
        while True:
            endpoint = self._endpoints[0]
            try:
                with contextlib.closing(self._connect(endpoint, patience)) as connection:
                    connection.request(method, path, body, {**self._headers, **headers})
                    answer = connection.getresponse()
                    status, text = answer.status, answer.read()
                if status < 300 or "key" in query and (status == 412 or status == 404 and answer.headers["Fence-Revision"]):
                    return status, answer.headers, text  # any other 404 comes from a proxy
                problem = "json" in answer.headers.get("Content-Type", "") and dict(json.loads(text)).get("detail") or f"{status} from {endpoint}: is that fencelock's HTTP API?"
                if status < 500 or status == 507:
                    if not resent or status == 409:
                        if status == 507 and writes:  # the store is full, but the write that fills it is applied
                            raise UncertainError(problem)
                        raise {409: LostError, 423: LockedError}.get(status, FencelockError)(problem)
                    until = 0  # the refusal of this copy says nothing about the earlier one
            except (OSError, http.client.HTTPException, ValueError) as error:
                problem = repr(error)
            self._endpoints = [e for e in self._endpoints if e != endpoint] + [endpoint]
            if _clock() >= until:
                silence = UncertainError(f"{endpoint}: {problem}")
                silence._unanswered = True
                raise silence
            resent = writes
            time.sleep(0.05)


class Lock:
    """A lock, held in one "with" block by the process that entered it. sequencer is the lock's name and token."""

    def __init__(self, client: Client, name: str, timeout: float, ttl: int, owner: str):
        self.name = name
        self._client, self._timeout, self._ttl, self._owner, self._unused = client, timeout, ttl, owner, threading.Lock()
        self._pid = os.getpid()
        self._lost = threading.Event()

    def _check_process(self) -> None:
        """Refuses a forked child: it has no thread that renews the lock or notices its loss."""
        if os.getpid() != self._pid:
            raise FencelockError(
                f"{self.name} belongs to process {self._pid}, from which this one was forked: "
                "take the lock after the fork, or end the child with sys.exit"
            )

    @property
    def lost(self) -> threading.Event:
        """The event that is set when the lock is lost."""
        self._check_process()
        return self._lost

    @property
    def headers(self) -> dict[str, str]:
        """The headers for one request to a fenced service. Each use gives a new request name."""
        self._check_process()
        return {**self._token_header, "Fencing-Request": uuid.uuid4().hex}

    def __enter__(self) -> Lock:
        if not self._unused.acquire(blocking=False):  # another thread would write with this one's token
            raise FencelockError(f"call lock({self.name!r}) again for each with statement")
        self._client._require_one_cluster()
        self._pid = os.getpid()
        self._released = threading.Event()
        self._records = threading.Lock()
        self._revision = ""
        self._pending: tuple[str, str, bytes | None] | None = None  # a write without an answer
        claim, end = {"id": uuid.uuid4().hex}, _clock() + self._timeout  # the id lets a repeated request keep its place in the queue
        try:
            held = self._take(claim, end, first=True)
            while not held:
                held = self._take(claim, end, first=False)
            for work in self._keep, self._watch:
                threading.Thread(target=work, daemon=True).start()
        except BaseException:
            self._released.set()
            with contextlib.suppress(FencelockError):
                self._client._send("DELETE", f"locks/{self.name}", claim, until=_clock() + 1)
            raise
        return self

    def _take(self, claim: Mapping[str, str], end: float, first: bool) -> bool:
        # Short enough to ask another member before the place in the queue is lost.
        wait = math.ceil(max(0, min(self._ttl / 2, end - _clock())))
        patience, until = wait + max(1, self._ttl / 4), _clock() + wait + self._ttl / 4 + 2
        if first:  # ask for an immediate answer, to tell a hung member from a busy lock
            wait, patience = 0, min(patience, 3)
        self._token_header: dict[str, str] = {}
        try:
            self._extend("POST", {**claim, "ttl": self._ttl, "owner": self._owner, "wait": wait}, patience, until)
            if _clock() >= self._renewal:  # it has waited, and little time may be left
                self._extend("PUT", {}, 1, self._deadline)
        except (LockedError, LostError):
            if _clock() >= end:
                raise
            return False
        return True

    def _extend(self, method: str, query: Mapping[str, object], patience: float, until: float) -> None:
        sent = _clock()  # the TTL counts from the request, not from the answer
        _, _, text = self._client._send(method, f"locks/{self.name}", query, self._token_header, patience=patience, until=until)
        hold = json.loads(text)
        self.sequencer, self._token_header = hold["sequencer"], {"Fencing-Token": hold["sequencer"]}
        self._renewal, self._deadline = sent + hold["ttl"] / 3, sent + hold["ttl"] - max(hold["ttl"] / 10, 0.5)

    def _keep(self) -> None:
        while not self._released.wait(max(0.05, self._renewal - _clock())) and not self.lost.is_set():
            try:
                self._extend("PUT", {}, max(0.5, (self._deadline - _clock()) / 3), self._deadline)
            except LostError:
                self.lost.set()
            except Exception:  # there may be time left to try again
                pass

    def _watch(self) -> None:  # a renewal may hang for longer, for example in a DNS lookup
        while not self._released.wait(self._deadline - _clock()):
            if _clock() >= self._deadline:
                return self.lost.set()

    def check(self) -> None:
        """Raises LostError if the lock is known to be lost, or may have expired."""
        self._check_process()
        if self.lost.is_set() or _clock() >= self._deadline:
            raise LostError(f"{self.name} was not renewed in time, or somebody broke the lock")

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if os.getpid() != self._pid and kind is not None:  # a forked child is exiting, and the lock stays its parent's
            return
        self._check_process()
        self._released.set()
        try:
            if kind is None:
                self.check()
        finally:
            with contextlib.suppress(FencelockError):  # the lock expires anyway
                self._client._send("DELETE", f"locks/{self.name}", {}, self._token_header, until=_clock() + 3)

    def get(self, key: str) -> bytes | None:
        """Reads a record behind the fence."""
        status, text = self._record("GET", key)
        return text if status == 200 else None

    def put(self, key: str, value: bytes | str | None) -> None:
        """Writes a record behind the fence, or deletes it if value is None."""
        value = value.encode() if isinstance(value, str) else value
        if value is not None and len(value) > 1 << 20:  # the member may hang up, which would look like a lost answer
            raise FencelockError(f"the value of {key!r} is larger than 1 MiB")
        if not self._revision or self._pending:
            self.get(key)
        status, _ = self._record("DELETE" if value is None else "PUT", key, value)
        if status == 412 and self.get(key) != value:  # else a copy of this request was applied
            raise UncertainError(f"another service has written behind {self.name}")

    def _record(self, method: str, key: str, value: bytes | None = None) -> tuple[int, bytes]:
        self._check_process()  # first: the child's copy of _records may stay locked for ever
        with self._records:  # each request needs the revision of the one before
            if self._pending:  # once it has an answer, no copy of it can be applied after this request
                self._request(*self._pending)
            return self._request(method, key, value)

    def _request(self, method: str, key: str, value: bytes | None) -> tuple[int, bytes]:
        self.check()
        headers = {**self._token_header, **({"Fence-Revision": self._revision} if self._revision else {})}
        try:
            status, answered, text = self._client._send(method, f"kv/{self.name}", {"key": key}, headers, value,
                                                        until=self._deadline, resent=self._pending is not None)
        except BaseException as error:  # also one from a signal handler, which does not stop the write
            self._pending = (method, key, value) if method != "GET" and getattr(error, "_unanswered", True) else None
            raise
        self._pending = None
        self._revision = answered.get("Fence-Revision", self._revision)
        return status, text

    def transaction(self, connection: Any) -> contextlib.AbstractContextManager[Any]:
        """Calls fencelock.transaction with this lock's name and sequencer."""
        self.check()
        return transaction(connection, self.name, self.sequencer)


_shared_client = functools.lru_cache(maxsize=1)(Client)  # remembers which member answers


def lock(name: str, *, timeout: float = math.inf, ttl: int = 15, owner: str = "") -> Lock:
    """Returns a lock of the default cluster; see Client."""
    return _shared_client(os.environ.get("FENCELOCK_HTTP", "")).lock(name, timeout=timeout, ttl=ttl, owner=owner)


class _Dialect(NamedTuple):
    """The SQL of docs/fencing.md for one database."""

    literal: str  # turns hex digits into a string
    advance: list[str]  # raises the fence; a server waits at most a second for it
    restore: list[str]  # restores the session's own timeout, if advance does not
    evict: list[str]  # ends the sessions that hold the fence with a lower token
    ours: str  # is true while this transaction holds the fence


_MYSQL = _Dialect(
    literal="x'{}'",
    advance=["SET @fencelock_timeout = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1",
             """INSERT INTO fencelock_fence (guard, token, writer) VALUES ({guard}, {token}, CONNECTION_ID()) ON DUPLICATE KEY UPDATE
             writer = VALUES(writer) | IF(VALUES(token) < token, 1 << 63, 0), token = GREATEST(token, VALUES(token))"""],
    restore=["SET innodb_lock_wait_timeout = @fencelock_timeout"],
    evict=["SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
           """SELECT COALESCE(MAX(writer & ~(1 << 63)), 0) INTO @fencelock_holder FROM fencelock_fence
           WHERE guard = {guard} AND (token < {token} OR writer >> 63)""",
           "KILL @fencelock_holder"],
    ours="writer = CONNECTION_ID() AND @@autocommit = 0")
_POSTGRESQL = _Dialect(
    literal="convert_from(decode('{}', 'hex'), 'UTF8')",
    advance=["""WITH saved AS MATERIALIZED (SELECT current_setting('lock_timeout') AS timeout)
        INSERT INTO fencelock_fence AS fence (guard, token, xact)
        SELECT {guard}, {token}, CASE WHEN pg_try_advisory_xact_lock_shared(hash, {token}::bigint::bit(32)::int)
            = pg_try_advisory_xact_lock_shared(~hash, ({token}::bigint >> 32)::int) IS NOT NULL THEN pg_current_xact_id() END
        FROM saved, hashtext('fencelock_fence'::regclass::oid::text || {guard}) AS hash
        WHERE set_config('lock_timeout', '1s', true) IS NOT NULL
        ON CONFLICT (guard) DO UPDATE SET token = excluded.token, xact = excluded.xact WHERE fence.token <= excluded.token
        RETURNING set_config('lock_timeout', (SELECT timeout FROM saved), true)"""],
    restore=[],
    evict=["""SELECT count(pg_terminate_backend(pid)) FROM pg_locks low JOIN pg_locks high USING (pid, locktype, objsubid, database),
            hashtext('fencelock_fence'::regclass::oid::text || {guard}) AS hash
        WHERE locktype = 'advisory' AND objsubid = 2 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
        AND low.classid = hash::oid AND high.classid = (~hash)::oid AND (high.objid::bigint << 32 | low.objid::bigint) < {token}"""],
    ours="xact = pg_current_xact_id()")
_SQLITE = _Dialect(
    literal="CAST(x'{}' AS TEXT)",
    advance=["""INSERT INTO fencelock_fence (guard, token, writer) VALUES ({guard}, {token}, 1)
        ON CONFLICT (guard) DO UPDATE SET token = excluded.token, writer = 1 WHERE token <= excluded.token"""],
    restore=[], evict=[], ours="writer = 1")
_DRIVERS = {"psycopg": _POSTGRESQL, "psycopg2": _POSTGRESQL, "sqlite3": _SQLITE, "MySQLdb": _MYSQL, "mysql": _MYSQL, "pymysql": _MYSQL}

_TIMED_OUT = ("55P03", 1205)
_CONFLICT = ("40001", 1213)  # serialization failure, deadlock
_IN_TRANSACTION = 1568  # MySQL's answer to SET TRANSACTION
_NOT_EVICTED = ("42501", 1095, 1094)  # no permission, or no such session


def _code(error: Exception) -> object:
    """Returns PostgreSQL's SQLSTATE or MySQL's error number."""
    if error.args and isinstance(error.args[0], int):
        return error.args[0]
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _dialect_of(connection: Any) -> _Dialect:
    """Returns the connection's SQL, or refuses a connection on which the fence would not work."""
    kind = type(connection)
    name = f"{kind.__module__}.{kind.__name__}"
    _refuse_async(connection)
    if not hasattr(connection, "cursor") or not hasattr(connection, "rollback"):
        raise FencelockError(f"{name} is not a connection: pass one connection, not a pool or a cursor")
    driver = kind.__module__.partition(".")[0]
    if driver not in _DRIVERS:
        raise FencelockError(f"{name} is not supported: pass a connection of psycopg, psycopg2, PyMySQL, mysqlclient or sqlite3")
    autocommit = connection.get_autocommit() if hasattr(connection, "get_autocommit") else getattr(connection, "autocommit", False)
    if driver == "sqlite3" and getattr(connection, "autocommit", None) is False:  # since Python 3.12
        raise FencelockError("with autocommit=False, sqlite3 always has an open transaction: connect without that argument")
    if autocommit is True or driver == "sqlite3" and connection.isolation_level is None:
        raise FencelockError("turn the connection's autocommit mode off")
    return _DRIVERS[driver]


def _refuse_async(handle: Any) -> None:
    """Refuses an asynchronous connection or cursor: nobody would await the fence's statements."""
    methods = [getattr(handle, name, None) for name in ("execute", "rollback", "close")]
    if any(map(inspect.iscoroutinefunction, methods)) or getattr(handle, "async_", False):  # async_ is psycopg2's
        raise FencelockError(
            f"{type(handle).__name__} is asynchronous, and would not run the fence: "
            "use a synchronous connection and cursor, in a thread of their own (asyncio.to_thread)"
        )


def _in_transaction(connection: Any, dialect: _Dialect) -> bool:
    """Reports whether the connection has an open transaction, and leaves that as it is."""
    if dialect is _POSTGRESQL:
        return connection.info.transaction_status in (1, 2, 3)  # libpq's ACTIVE, INTRANS and INERROR
    if dialect is _SQLITE:
        return bool(connection.in_transaction)
    try:  # mysqlclient does not tell, and only MariaDB has @@in_transaction
        connection.cursor().execute("SET TRANSACTION READ WRITE")
    except Exception as error:
        if _code(error) != _IN_TRANSACTION:
            raise
        return True
    return False


def _advance(connection: Any, dialect: _Dialect, values: Mapping[str, object]) -> None:
    """Begins a transaction and raises the fence. It evicts older holders that block it."""
    def run(statements: list[str]) -> None:
        for statement in statements:
            connection.cursor().execute(statement.format(**values))

    end = _clock() + 60
    while True:
        connection.rollback()  # of the previous attempt
        try:
            return run(dialect.advance)
        except Exception as error:
            if _code(error) in _CONFLICT:
                continue
            if _code(error) not in _TIMED_OUT or _clock() > end:
                raise
        finally:
            with contextlib.suppress(Exception):  # on a dead connection, the first error is more useful
                run(dialect.restore)
        connection.rollback()
        try:
            run(dialect.evict)
        except Exception as error:
            if _code(error) not in _NOT_EVICTED:
                raise


_busy: dict[int, object] = {}  # the call that is using each connection, by the connection's id


@contextlib.contextmanager
def _exclusive(connection: Any) -> Iterator[None]:
    """Keeps other calls off the connection: their rollback would end this one's transaction."""
    call = object()
    if _busy.setdefault(id(connection), call) is not call:  # atomic
        raise FencelockError(
            "another transaction is using this connection: take a connection from a pool for each one, and do not nest them"
        )
    try:
        yield
    finally:
        del _busy[id(connection)]


@contextlib.contextmanager
def transaction(connection: Any, guard: str, sequencer: str) -> Iterator[Any]:
    """Runs a "with" block in a transaction behind the fence of the lock named guard.

    It yields a cursor, and commits at the end. The connection must be synchronous, and have no open transaction.
    A service that receives a Fencing-Token header passes that as sequencer. An overtaken
    holder gets LostError. If the commit fails, read before you try again."""
    name, _, token = sequencer.rpartition("#")
    if urllib.parse.unquote(name) != guard:
        raise FencelockError(f"{sequencer!r} is not a sequencer for the lock {guard!r}")
    dialect = _dialect_of(connection)
    values = {"guard": dialect.literal.format(guard.encode().hex()), "token": int(token)}
    stands = "SELECT 1 FROM fencelock_fence WHERE guard = {guard} AND token = {token} AND ".format(**values) + dialect.ours
    pid = os.getpid()
    with _exclusive(connection):
        cursor = connection.cursor()
        _refuse_async(cursor)
        if _in_transaction(connection, dialect):  # its reads may be stale, and its writes are not ours to commit or discard
            raise FencelockError(
                "the connection has an open transaction, and the fence must come first: "
                "commit or roll back before this call, or move the earlier statements into its block"
            )
        try:
            _advance(connection, dialect, values)
            cursor.execute(stands)
            if not cursor.fetchall():
                raise LostError(f"a newer holder of {guard} has used the fence")
            yield connection.cursor()
            if os.getpid() != pid:
                raise FencelockError(f"the transaction belongs to process {pid}, from which this one was forked: fork outside its block")
            cursor.execute(stands)
            if not cursor.fetchall():  # some databases end it after an error, and would commit the rest without the fence
                raise FencelockError("the transaction ended before its block did")
            if "writer" in dialect.ours:
                cursor.execute("UPDATE fencelock_fence SET writer = 0 WHERE guard = {guard}".format(**values))
            connection.commit()
        except BaseException:
            if os.getpid() == pid:  # a forked child shares the connection with its parent
                with contextlib.suppress(Exception):  # the first error is more useful
                    connection.rollback()
            raise
