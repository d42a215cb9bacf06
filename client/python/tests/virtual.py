"""The client in virtual time, for tests that follow its timers through many rounds.

Real members cannot share that clock, so scripted ones answer in their place.
"""

import asyncio
import contextlib
import dataclasses
import functools
import json
import math
import selectors
import threading
import urllib.parse

import fencelock
from fencelock import _clock, _engine

A, B, C = "192.0.2.1", "192.0.2.2", "192.0.2.3"
MAX_TIME = 3600  # virtual seconds for each test


def run(test):
    """Decorate a coroutine function that takes the fixture sim, and run it there."""

    @functools.wraps(test)
    def wrapper(*arguments, **fixtures):
        bounded = asyncio.wait_for(test(*arguments, **fixtures), MAX_TIME)
        fixtures["sim"].runner.run(bounded)

    return wrapper


async def cancel(*tasks):
    """Cancel tasks, and let the client clean up after them."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await asyncio.sleep(0.01)


class _Clock(selectors.SelectSelector):
    """A selector that skips the time for which its event loop would wait."""

    now = 0.0

    def select(self, timeout=None):
        self.now += timeout + 1e-6  # as on a real clock, every step takes some time
        return []


@dataclasses.dataclass
class Rule:
    """A fault of the requests that begin with prefix, such as "PUT sessions"."""

    prefix: str = ""
    host: str | None = None
    delay: float = 0  # of the answer
    status: int | None = None  # of a refusal, which replaces the member's answer
    problem: str = ""


@dataclasses.dataclass
class Exchange:
    """A request, as its member has seen it."""

    line: str  # such as "POST locks/a"
    query: dict
    headers: dict
    body: dict | None
    host: str
    time: float
    open: bool = True  # it is neither answered nor abandoned


class _Connection:
    """The writer of a stream to a scripted member, and also its transport."""

    def __init__(self, sim, host):
        self.reader = asyncio.StreamReader()
        self.transport = self
        self.dropped = False  # requests vanish on their way to the member
        self._sim = sim
        self._host = host
        self._exchange = None
        self._closed = False

    def is_closing(self):
        return self._closed

    def abort(self):
        self._closed = True
        self._exchange.open = False

    def write(self, request):
        if self.dropped:
            return

        head, _, sent = request.decode().partition("\r\n\r\n")
        first, *lines = head.split("\r\n")
        method, target, _ = first.split()
        path, _, query = target.removeprefix("/v1/").partition("?")
        self._exchange = Exchange(
            f"{method} {path}",
            dict(urllib.parse.parse_qsl(query)),
            dict(line.split(": ") for line in lines),
            json.loads(sent or "null"),
            self._host,
            self._sim.now(),
        )

        delay, status, document = self._sim.answer(self._exchange)
        body = "" if status == 204 else json.dumps(document)
        response = (
            f"HTTP/1.1 {status}\r\nFence-Revision: {self._sim.revision}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}"
        )
        asyncio.get_running_loop().call_later(delay, self._deliver, response)

    def _deliver(self, response):
        self._exchange.open = False
        self.reader.feed_data(response.encode())


class Simulation:
    """An event loop that runs both the test and the engine, and the members."""

    def __init__(self, monkeypatch):
        self.busy = set()  # the names of the locks that somebody else holds
        self.held = set()  # the client's sequencers; remove one to break its lock
        self.lists_claims = True
        self.revision = 1  # of every fence
        self.foreign = set()  # the hosts that belong to another cluster
        self.addresses = [A]  # of every host name
        self.refused_jwts = set()
        self.handshake_cost = 0.0  # seconds of processor time for each new connection
        self.handshake_time = 0.0  # seconds for which each one waits for its member
        self.dials = []  # when each one was begun
        self.connections = []
        self.exchanges = []

        self._rules = []
        self._clients = []
        self._clock = _Clock()
        self._monkeypatch = monkeypatch

        self._replace(_engine, "_new_selector", lambda: self._clock)
        engine = _engine.Engine()
        engine._loop.time = self.now
        self.runner = asyncio.Runner(loop_factory=lambda: engine._loop)

        for module in "_claim", "_client", "_cluster", "_http", "_members", "_session":
            self._replace(getattr(fencelock, module), "engine", lambda: engine)
        self._replace(_clock, "now", self.now)
        self._replace(asyncio, "open_connection", self._connect)
        self._replace(fencelock._members, "_look_up", self._look_up)

    def _replace(self, module, name, fake):
        """Replace a function for this thread only, since the real engine may run too."""
        real = getattr(module, name)
        thread = threading.get_ident()

        def choose(*arguments, **options):
            function = fake if threading.get_ident() == thread else real
            return function(*arguments, **options)

        self._monkeypatch.setattr(module, name, choose)

    async def _connect(self, host, port, **options):
        self.dials.append(self.now())
        self._clock.now += self.handshake_cost
        if self.handshake_time:
            await asyncio.sleep(self.handshake_time)
        connection = _Connection(self, host)
        self.connections.append(connection)
        return connection.reader, connection

    async def _look_up(self, host):
        return list(self.addresses)

    def close(self):
        with self.runner:
            for client in self._clients:
                self.runner.run(client.aclose())

    def now(self):
        return self._clock.now

    def client(self, *hosts, **settings):
        """Return a client that renews every 10 s, and relies on a renewal for 27 s."""
        scheme = "https" if "ssl_context" in settings else "http"
        endpoints = [f"{scheme}://{host}:2382" for host in hosts or [A]]
        self._clients.append(fencelock.Client(endpoints, ttl=30, **settings))
        return self._clients[-1]

    @contextlib.contextmanager
    def fault(self, prefix="", **rule):
        """Apply a Rule to the requests that arrive during a with statement."""
        self._rules.append(Rule(prefix, **rule))
        try:
            yield
        finally:
            self._rules.pop()

    def hang(self, prefix="", host=None):
        return self.fault(prefix, host=host, delay=math.inf)

    @contextlib.contextmanager
    def lag(self, seconds):
        """Make each round of the event loop take some time, during a with statement."""
        loop = asyncio.get_running_loop()

        def work():
            nonlocal handle
            self._clock.now += seconds
            handle = loop.call_soon(work)

        handle = loop.call_soon(work)
        try:
            yield
        finally:
            handle.cancel()

    def drop_connections(self):
        """Silently drop all open connections, as a firewall does. New ones work."""
        for connection in self.connections:
            connection.dropped = True

    def seen(self, prefix=""):
        return [each for each in self.exchanges if each.line.startswith(prefix)]

    def times(self, prefix):
        return [round(each.time, 1) for each in self.seen(prefix)]

    def open(self, prefix=""):
        return [each for each in self.seen(prefix) if each.open]

    def answer(self, exchange):
        """Return the delay, the status and the body of the answer to a request."""
        self.exchanges.append(exchange)
        rule = Rule()
        for each in self._rules:
            if exchange.line.startswith(each.prefix):
                rule = each if each.host in (None, exchange.host) else rule
        if rule.status:
            return rule.delay, rule.status, {"type": f"#{rule.problem}"}

        status, document = self._apply(exchange)
        wait = float(exchange.query.get("wait", 0)) if status == 423 else 0
        return rule.delay + wait, status, document

    def _apply(self, exchange):
        operation, _, name = exchange.line.partition("/")
        sequencer = exchange.headers.get("Fencing-Token")
        login = exchange.headers.get("Authorization", "")
        if login.removeprefix("Bearer ") in self.refused_jwts:
            return 401, {"type": "#login"}

        match operation:
            case "GET cluster":
                return 200, {"id": "other" if exchange.host in self.foreign else "ours"}
            case "POST sessions":
                return 200, {"session": str(self.now()), "ttl": 30, "cluster": "ours"}
            case "PUT sessions":
                claims = list(self.held) if self.lists_claims else None
                return 200, {"ttl": 30, "claims": claims}
            case "POST locks" if name in self.busy:
                return 423, {"type": "#locked"}
            case "POST locks":
                sequencer = f"{name}#{exchange.query['request']}"
                self.held.add(sequencer)
                return 200, {"sequencer": sequencer}
            case "GET verify" if sequencer not in self.held:
                return 409, {"type": "#not-held"}
            case "POST runs":
                return 200, {"tick": exchange.query["tick"]}
            case "POST commit":
                if exchange.body["locks"][0]["fence_revision"] != str(self.revision):
                    return 412, {"type": "#moved"}
                self.revision += 1

        return 200 if operation == "GET locks" else 204, {"name": name}
